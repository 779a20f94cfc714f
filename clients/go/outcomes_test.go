package ringway_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"ringway"
	"ringway/internal/wire"
)

// crowd is a handler whose jobs wait for each other, and then end together when it opens.
type crowd struct {
	size int
	runs atomic.Int64
	open chan struct{}
}

// gatherCrowd returns when a pool runs this many jobs at once. Their ids are their numbers.
func gatherCrowd(
	ctx context.Context, t *testing.T, q *ringway.Queue, size int, outcome ringway.Handler,
	options ...ringway.WorkOption,
) (c *crowd, drain func() error) {
	c = &crowd{size: size, open: make(chan struct{})}
	batch := make([]ringway.Message, size)
	for i := range batch {
		batch[i] = ringway.NewMessage(nil, ringway.JobID(fmt.Sprint(i)))
	}
	must(q.PutBatch(ctx, batch))(t)
	drain = work(ctx, t, q, size, func(_ context.Context, job *ringway.Job) error {
		c.runs.Add(1)
		select {
		case <-c.open:
		case <-ctx.Done():
		}
		return outcome(ctx, job)
	}, options...)
	until(ctx, t, "all jobs run", func() bool { return c.runs.Load() == int64(size) })
	return c, drain
}

// everyThirdHasAResult mixes acks of several ranges with finishes.
func everyThirdHasAResult(_ context.Context, job *ringway.Job) error {
	if job.Sequence%3 == 0 {
		job.SetResult([]byte(job.ID()))
	}
	return nil
}

// verify checks that each job of [everyThirdHasAResult] has run once, and has its own result.
func (c *crowd) verify(ctx context.Context, t *testing.T, q *ringway.Queue) {
	t.Helper()
	for i := range c.size {
		job, want := must(q.WaitJob(ctx, fmt.Sprint(i)))(t), ""
		if i%3 == 0 {
			want = fmt.Sprint(i)
		}
		equal(t, fmt.Sprintf("%d %s %s", i, job.State, job.Result), fmt.Sprint(i, " done ", want))
	}
	equal(t, c.runs.Load(), int64(c.size))
}

func nothing(context.Context, *ringway.Job) error { return nil }

func TestShortJobsShareTheirAcksAndDeliveries(t *testing.T) {
	ctx := begin(t)
	const jobs = 20_000
	var network network
	q := must(connect(t, shared.Address, network.option()).Declare(ctx, newName()))(t)
	must(q.PutBatch(ctx, make([]ringway.Message, jobs)))(t)
	var runs [jobs]atomic.Int32
	drain := work(ctx, t, q, 256, func(_ context.Context, job *ringway.Job) error {
		runs[job.Sequence].Add(1)
		return nil
	})
	until(ctx, t, "all are done", func() bool { return stats(ctx, t, q).Acks == jobs })
	check(t, drain())
	for i := range runs {
		equal(t, runs[i].Load(), 1)
	}
	equal(t, network.requests(wire.Finish), 0)
	if acks := network.requests(wire.Ack); acks > jobs/2 {
		t.Fatalf("%d jobs have needed %d acks", jobs, acks)
	}
}

func TestAJobWaitsNeitherForTheHandlerNorForTheOutcomeOfAnother(t *testing.T) {
	ctx := begin(t)
	q, g := declare(ctx, t, tracked), newGate()
	work(ctx, t, q, 4, g.handle)
	put(ctx, t, q, "", ringway.JobID("first")) // later ones begin without asking the server
	equal(t, finished(ctx, t, q, "first"), "done 1 result")
	var batch []ringway.Message
	for i, payload := range []string{"wait", "", "wait", ""} {
		batch = append(batch, ringway.NewMessage([]byte(payload), ringway.JobID(fmt.Sprint(i))))
	}
	must(q.PutBatch(ctx, batch))(t)
	equal(t, finished(ctx, t, q, "1"), "done 1 result")
	equal(t, finished(ctx, t, q, "3"), "done 1 result")
	equal(t, stats(ctx, t, q).Leased, 2)
	close(g.open)
}

func TestEachJobOfABatchHasItsOwnEndAndContext(t *testing.T) {
	ctx := begin(t)
	const jobs, concurrency = 600, 32
	q := declare(ctx, t, tracked, ringway.QueueBackoff(time.Millisecond))
	batch := make([]ringway.Message, jobs)
	for i := range batch {
		batch[i] = ringway.NewMessage([]byte{byte(i % 6)}, ringway.JobID(fmt.Sprint(i)))
	}
	must(q.PutBatch(ctx, batch))(t)
	type key struct{}
	var running, wrong atomic.Int64
	var contexts sync.Map
	valued := context.WithValue(ctx, key{}, 7)
	drain := work(valued, t, q, concurrency, func(ctx context.Context, job *ringway.Job) error {
		defer running.Add(-1)
		if running.Add(1) > concurrency || ctx.Err() != nil || ctx.Value(key{}) != 7 {
			wrong.Add(1)
		}
		contexts.Store(ctx, nil)
		runtime.Gosched()
		switch kind := job.Payload[0]; {
		case kind == 1:
			job.SetResult([]byte("result"))
		case kind == 2:
			return ringway.Reject(errors.New("no"))
		case kind == 3 && job.Deliveries == 1:
			runtime.Goexit()
		case kind == 4 && job.Deliveries == 1:
			panic("boom")
		}
		return nil
	})
	want := []string{"done 1 ", "done 1 result", "dead 1 ", "done 2 ", "done 2 ", "done 1 "}
	for i := range jobs {
		equal(t, fmt.Sprint(i, finished(ctx, t, q, fmt.Sprint(i))), fmt.Sprint(i, want[i%6]))
	}
	for ended := range contexts.Range {
		equal(t, context.Cause(ended.(context.Context)), context.Canceled)
	}
	check(t, drain())
	equal(t, wrong.Load(), 0)
}

func TestACallerGetsAnEmptyResult(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	work(ctx, t, q, 1, nothing)
	equal(t, len(must(q.Call(ctx, nil))(t)), 0)
}

func TestOnlyTheStaleJobsOfAnAckKeepTheirOutcomes(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, tracked)
	var returned sync.WaitGroup
	returned.Add(40)
	c, drain := gatherCrowd(ctx, t, q, 40, func(ctx context.Context, job *ringway.Job) (err error) {
		if job.Sequence%4 == 1 {
			err = job.LoseLease(ctx)
		}
		returned.Done()
		returned.Wait()
		return errors.Join(err, everyThirdHasAResult(ctx, job))
	})
	check(t, q.Pause(ctx, ringway.PauseTakes))
	close(c.open)
	until(ctx, t, "the others are done", func() bool { return stats(ctx, t, q).Acks == 30 })
	check(t, q.Resume(ctx))
	c.verify(ctx, t, q)
	check(t, drain())
}

func TestOutcomesSurviveTheLossOfTheirBatch(t *testing.T) {
	for _, lost := range []string{"requests", "replies", "server"} {
		t.Run(lost, func(t *testing.T) {
			ctx := begin(t)
			var network network
			server := serve(t, withData...)
			q := must(connect(t, server.Address).Declare(ctx, "jobs", tracked))(t)
			pooled := connect(t, server.Address, network.option()).Queue("jobs")
			c, drain := gatherCrowd(ctx, t, pooled, 100, everyThirdHasAResult)
			if lost == "replies" {
				network.deafen()
			} else {
				network.mute()
			}
			close(c.open)
			until(ctx, t, "outcomes are under way", func() bool {
				return network.requests(wire.Ack) > 0 || network.requests(wire.Finish) > 0
			})
			switch lost {
			case "replies":
				until(ctx, t, "some are stored", func() bool { return stats(ctx, t, q).Acks > 0 })
				fallthrough
			case "requests":
				network.cut()
			case "server":
				server.Stop(syscall.SIGKILL)
				check(t, server.Start())
			}
			c.verify(ctx, t, q)
			check(t, drain())
		})
	}
}

func TestADrainCountsTheOutcomesWithoutAReply(t *testing.T) {
	ctx := begin(t)
	var network network
	q := must(connect(t, serve(t).Address, network.option()).Declare(ctx, "jobs"))(t)
	c, drain := gatherCrowd(ctx, t, q, 10, nothing, ringway.DrainTimeout(time.Millisecond))
	network.each(func(s *socket) { s.mute.Store(s == network.sockets[0]) }) // not the subscription
	network.down.Store(true)
	close(c.open)
	contains(t, fmt.Sprint(drain()), "10 outcomes were not stored")
}
