package ringway_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"ringway"
)

// work runs a pool until the end of the test. The returned function drains it earlier.
func work(
	ctx context.Context, t *testing.T, q *ringway.Queue, concurrency int, handler ringway.Handler,
	options ...ringway.WorkOption,
) (drain func() error) {
	ctx, cancel := context.WithCancel(ctx)
	options = append([]ringway.WorkOption{ringway.DrainTimeout(time.Minute)}, options...)
	ended := inBackground(func() error { return q.Work(ctx, concurrency, handler, options...) })
	drain = sync.OnceValue(func() error {
		cancel()
		return <-ended
	})
	t.Cleanup(func() { drain() })
	return drain
}

// gate is a handler whose jobs with the payload "wait" run until it opens.
type gate struct {
	begun chan *ringway.Job
	open  chan struct{}
	runs  atomic.Int64
}

func newGate() *gate { return &gate{begun: make(chan *ringway.Job, 99), open: make(chan struct{})} }

func (g *gate) handle(ctx context.Context, job *ringway.Job) error {
	g.runs.Add(1)
	job.SetResult([]byte("result"))
	if g.begun <- job; string(job.Payload) != "wait" {
		return nil
	}
	select {
	case <-g.open:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

var tracked = ringway.QueueTrack(time.Hour)

func finished(ctx context.Context, t *testing.T, q *ringway.Queue, id string) string {
	t.Helper()
	job := must(q.WaitJob(ctx, id))(t)
	return fmt.Sprintf("%s %d %s", job.State, job.Attempts, job.Result)
}

func TestWorkKeepsItsConcurrencyAndTheOrderOfKeys(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	batch := make([]ringway.Message, 600)
	for i := range batch {
		batch[i] = ringway.NewMessage(nil, ringway.Key(fmt.Sprint(i%20)))
	}
	must(q.PutBatch(ctx, batch))(t)
	var mu sync.Mutex
	running, most, full, sequences := 0, 0, make(chan struct{}), map[string][]uint64{}
	drain := work(ctx, t, q, 8, func(ctx context.Context, job *ringway.Job) error {
		mu.Lock()
		sequences[job.Key()] = append(sequences[job.Key()], job.Sequence)
		if running++; running > most {
			if most = running; most == 8 {
				close(full)
			}
		}
		mu.Unlock()
		select {
		case <-full:
		case <-ctx.Done():
		}
		mu.Lock()
		defer mu.Unlock()
		running--
		return nil
	})
	until(ctx, t, "all are done", func() bool { return stats(ctx, t, q).Acks == 600 })
	until(ctx, t, "the pool is listed", func() bool {
		table := command(t, "", "work", "ls", "--address", shared.Address)
		return strings.Contains(table, q.Name()+"\t")
	})
	check(t, drain())
	equal(t, most, 8)
	for _, ofKey := range sequences {
		equal(t, len(ofKey) == 30 && slices.IsSorted(ofKey), true)
	}
}

func TestEachEndOfAHandler(t *testing.T) {
	ctx := begin(t)
	client := connect(t, shared.Address)
	q := must(client.Declare(ctx, newName(), tracked, ringway.QueueBackoff(time.Millisecond)))(t)
	var postponed atomic.Int64
	work(ctx, t, q, 4, func(_ context.Context, job *ringway.Job) error {
		switch job.ID() {
		case "panic":
			panic("boom")
		case "goexit":
			runtime.Goexit()
		case "reject":
			return fmt.Errorf("wrapped: %w", ringway.Reject(errors.New("no")))
		case "later":
			return ringway.RetryAfter(time.Hour, errors.New("busy"))
		case "postpone":
			if postponed.Add(1) <= 5 {
				return ringway.Postpone(time.Millisecond)
			}
			return nil
		case "huge":
			job.SetResult(make([]byte, 2<<20))
			return nil
		}
		return errors.New("broken")
	}, ringway.WorkAttemptsMax(3))
	for id, want := range map[string][2]string{
		"error": {"dead 3 ", "broken"}, "panic": {"dead 3 ", "panic: boom"},
		"goexit": {"dead 3 ", "Goexit"}, "reject": {"dead 1 ", "wrapped: no"},
		"own": {"dead 5 ", "broken"}, "postpone": {"done 1 "}, "huge": {"done 1 "},
	} {
		put(ctx, t, q, id, ringway.JobID(id), ringway.AttemptsMax(map[string]int{"own": 5}[id]))
		equal(t, id+": "+finished(ctx, t, q, id), id+": "+want[0])
		if failures := must(q.Job(ctx, id))(t).Errors; want[1] != "" {
			contains(t, failures[len(failures)-1].Error, want[1])
		}
	}
	for _, letter := range takeAll(ctx, t, client.Queue(q.Name()+".dead"), 5) {
		hasStack := strings.Contains(letter.Header("ringway-traceback"), "goroutine")
		equal(t, hasStack, letter.ID() == "panic")
	}
	put(ctx, t, q, "", ringway.JobID("later"))
	until(ctx, t, "it pauses", func() bool {
		job := must(q.Job(ctx, "later"))(t)
		return job.State == ringway.JobRetrying && time.Until(job.DueAt) > 30*time.Minute
	})
}

func TestAJobOutlastsTheLeaseOfItsQueueUntilItIsCancelled(t *testing.T) {
	ctx := begin(t)
	q, g := declare(ctx, t, tracked, ringway.QueueLease(10*time.Millisecond)), newGate()
	work(ctx, t, q, 2, g.handle)
	put(ctx, t, q, "wait", ringway.JobID("a"))
	check(t, receive(ctx, t, g.begun).Progress(ctx, []byte("half")))
	time.Sleep(200 * time.Millisecond)
	equal(t, must(q.Job(ctx, "a"))(t).Progress, "half")
	equal(t, must(q.CancelJob(ctx, "a"))(t).State, ringway.JobCancelling)
	equal(t, finished(ctx, t, q, "a"), "cancelled 1 ")
	equal(t, must(q.Job(ctx, "a"))(t).Errors[0].Error, ringway.ErrJobCancelled.Error())
	equal(t, g.runs.Load(), 1)
}

func TestADrainFinishesRunningJobsAndBeginsNoOthers(t *testing.T) {
	ctx := begin(t)
	q, g := declare(ctx, t, tracked), newGate()
	for _, id := range []string{"a", "b", "c"} {
		put(ctx, t, q, "wait", ringway.JobID(id))
	}
	working, stop := context.WithCancel(ctx)
	drain := work(working, t, q, 2, g.handle)
	receive(ctx, t, g.begun)
	receive(ctx, t, g.begun)
	stop()
	close(g.open)
	check(t, drain())
	equal(t, must(q.Job(ctx, "b"))(t).State, ringway.JobDone)
	equal(t, g.runs.Load(), 2)
	equal(t, takeAll(ctx, t, q, 1)[0].Deliveries, 1)
}

func TestADrainCancelsJobsAfterItsTimeout(t *testing.T) {
	ctx := begin(t)
	q, g := declare(ctx, t, tracked, ringway.QueueBackoff(time.Hour)), newGate()
	put(ctx, t, q, "wait", ringway.JobID("a"))
	drain := work(ctx, t, q, 1, g.handle, ringway.DrainTimeout(time.Millisecond))
	receive(ctx, t, g.begun)
	drain() // on a busy host, the server may be too slow for the outcome
	until(ctx, t, "it has failed", func() bool { return len(must(q.Job(ctx, "a"))(t).Errors) > 0 })
	equal(t, must(q.Job(ctx, "a"))(t).Errors[0].Error, ringway.ErrDrainTimeout.Error())
	equal(t, takeAll(ctx, t, q, 1)[0].Deliveries, 2) // without the back-off
}

func TestWorkWaitsForItsGroupAndKeepsTheLimitsOfItsQueue(t *testing.T) {
	ctx := begin(t)
	q, g := declare(ctx, t, ringway.QueueConcurrency(2)), newGate()
	work(ctx, t, q, 8, g.handle, ringway.WorkGroup("audit"))
	for range 5 {
		put(ctx, t, q, "wait")
	}
	check(t, q.DeclareGroup(ctx, "audit"))
	receive(ctx, t, g.begun)
	receive(ctx, t, g.begun)
	equal(t, stats(ctx, t, q).Leased, 2)
	close(g.open)
	until(ctx, t, "all are done", func() bool { return stats(ctx, t, q).Acks == 5 })
	equal(t, stats(ctx, t, q).Takes, 5)
}

func TestAJobThatLosesItsLeaseDoesNotRunAgainInItsPool(t *testing.T) {
	for _, workers := range []int{1, 2} {
		t.Run(fmt.Sprint(workers, " workers"), func(t *testing.T) {
			ctx := begin(t)
			var network network
			q, g := declare(ctx, t, tracked), newGate()
			client := connect(t, shared.Address, network.option())
			work(ctx, t, client.Queue(q.Name()), workers, g.handle)
			put(ctx, t, q, "wait", ringway.JobID("a"))
			receive(ctx, t, g.begun)
			network.cut()
			// A free worker gets the running job again. Otherwise the outcome waits for it.
			until(ctx, t, "the lease has ended", func() bool {
				now := stats(ctx, t, q)
				return now.Takes == uint64(workers) && now.Ready == uint64(2-workers)
			})
			close(g.open)
			equal(t, finished(ctx, t, q, "a"), "done 2 result")
			equal(t, g.runs.Load(), 1)
		})
	}
}

func TestAJobWaitsForAnEarlierOneOfItsKeyThatHasLostItsLease(t *testing.T) {
	ctx := begin(t)
	var network network
	q, g := declare(ctx, t, tracked), newGate()
	work(ctx, t, connect(t, shared.Address, network.option()).Queue(q.Name()), 2, g.handle)
	put(ctx, t, q, "wait", ringway.Key("k"))
	put(ctx, t, q, "next", ringway.Key("k"), ringway.JobID("next"))
	receive(ctx, t, g.begun)
	network.down.Store(true)
	network.cut()
	equal(t, payloads(takeAll(ctx, t, q, 1)), []string{"wait"})
	network.down.Store(false)
	until(ctx, t, "the pool has returned it", func() bool { return stats(ctx, t, q).Takes >= 4 })
	equal(t, g.runs.Load(), 1)
	close(g.open)
	equal(t, finished(ctx, t, q, "next"), "done 1 result")
}

func TestAResultThatIsRefusedWaitsAndDelaysNoOtherJob(t *testing.T) {
	ctx := begin(t)
	q, results, g := declare(ctx, t, tracked), declare(ctx, t), newGate()
	check(t, results.Pause(ctx, ringway.PausePuts))
	work(ctx, t, q, 1, g.handle)
	put(ctx, t, q, "", ringway.JobID("a"), ringway.Header("ringway-reply-to", results.Name()))
	put(ctx, t, q, "", ringway.JobID("b"), ringway.Header("ringway-reply-to", newName()))
	put(ctx, t, q, "", ringway.JobID("c"))
	equal(t, finished(ctx, t, q, "b"), "dead 1 ")
	equal(t, finished(ctx, t, q, "c"), "done 1 result")
	check(t, results.Resume(ctx))
	equal(t, payloads(takeAll(ctx, t, results, 1)), []string{"result"})
	equal(t, g.runs.Load(), 3)
}

// A job keeps its lease only if its pool is back within 5 s. A busy host may need several tries.
func TestAJobAfterAStartFromABackupDoesNotGetTheOutcomeOfALostOne(t *testing.T) {
	for _, workers := range []int{1, 2} {
		t.Run(fmt.Sprint(workers, " workers"), func(t *testing.T) {
			ctx, folder := begin(t), t.TempDir()
			data, backup := filepath.Join(folder, "data"), filepath.Join(folder, "backup")
			server, g := serve(t, "--data", data, "--partitions", "4"), newGate()
			q := must(connect(t, server.Address).Declare(ctx, "jobs"))(t)
			command(t, folder, "data", "backup", data, backup)
			work(ctx, t, q, workers, g.handle)
			put(ctx, t, q, "wait")
			receive(ctx, t, g.begun)
			server.Stop(syscall.SIGKILL)
			check(t, errors.Join(os.RemoveAll(data), os.Rename(backup, data), server.Start()))
			// A free worker gets the new job while the lost one runs. Otherwise an outcome is kept.
			put(ctx, t, connect(t, server.Address).Queue("jobs"), "new")
			if workers == 1 {
				g.open <- struct{}{}
			}
			equal(t, string(receive(ctx, t, g.begun).Payload), "new")
			close(g.open)
			until(ctx, t, "it is done", func() bool { return stats(ctx, t, q).Messages == 0 })
		})
	}
}

func TestARunningJobDoesNotNoticeARestart(t *testing.T) {
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		t.Run(signal.String(), func(t *testing.T) {
			ctx := begin(t)
			server, g, tries := serve(t, withData...), newGate(), int64(0)
			client := connect(t, server.Address)
			q := must(client.Declare(ctx, "jobs", tracked, ringway.QueueDedup(time.Hour)))(t)
			work(ctx, t, q, 2, g.handle)
			until(ctx, t, "a job needs only one delivery", func() bool {
				tries++
				id := must(q.Put(ctx, []byte("wait")))(t).AssignedID()
				receive(ctx, t, g.begun)
				waited := inBackground(func() error { return errorOf(q.WaitJob(ctx, id)) })
				server.Stop(signal)
				check(t, server.Start())
				until(ctx, t, "its lease is renewed or replaced", func() bool {
					for m, err := range q.Browse(ctx, ringway.MessageLeased) {
						check(t, err)
						return time.Until(m.DueAt) > 6*time.Second
					}
					return false
				})
				g.open <- struct{}{}
				check(t, receive(ctx, t, waited))
				equal(t, g.runs.Load(), tries)
				return finished(ctx, t, q, id) == "done 1 result"
			})
		})
	}
}

func TestTheErrorOfAJobNamesWhyItsContextHasEnded(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueTrack(time.Hour))
	began := make(chan struct{})
	work(ctx, t, q, 1, func(ctx context.Context, _ *ringway.Job) error {
		close(began)
		<-ctx.Done()
		return ctx.Err()
	})
	put(ctx, t, q, "a", ringway.JobID("a"))
	receive(ctx, t, began)
	must(q.CancelJob(ctx, "a"))(t)
	contains(t, must(q.WaitJob(ctx, "a"))(t).Errors[0].Error, ringway.ErrJobCancelled.Error())
}

func TestAJobThatIsCancelledWhileItsPoolIsAwaySeesItsContextEnd(t *testing.T) {
	for _, track := range []time.Duration{0, time.Hour} {
		t.Run(fmt.Sprint("track ", track), func(t *testing.T) {
			ctx := begin(t)
			var network network
			q, g := declare(ctx, t, ringway.QueueTrack(track)), newGate()
			ended := make(chan error, 2)
			away := connect(t, shared.Address, network.option()).Queue(q.Name())
			work(ctx, t, away, 2, func(ctx context.Context, job *ringway.Job) error {
				ended <- g.handle(ctx, job)
				return nil
			})
			put(ctx, t, q, "wait", ringway.JobID("a"))
			put(ctx, t, q, "wait", ringway.JobID("b"), ringway.Delay(time.Millisecond))
			receive(ctx, t, g.begun)
			receive(ctx, t, g.begun)
			network.down.Store(true)
			network.cut()
			until(ctx, t, "the leases have ended", func() bool {
				return stats(ctx, t, q).Leased == 0
			})
			must(q.CancelJob(ctx, "a"))(t)
			check(t, q.Pause(ctx, ringway.PauseTakes))
			network.down.Store(false)
			is(t, receive(ctx, t, ended), ringway.ErrJobCancelled)
			time.Sleep(100 * time.Millisecond) // the other job must not be cancelled
			close(g.open)
			check(t, receive(ctx, t, ended))
		})
	}
}

func TestWorkWarnsOfADelayThatItShortens(t *testing.T) {
	ctx := begin(t)
	log := &lockedText{}
	q := must(connect(t, shared.Address, logTo(log)).Declare(ctx, newName()))(t)
	work(ctx, t, q, 1, func(context.Context, *ringway.Job) error {
		return ringway.Postpone(60 * 24 * time.Hour)
	})
	put(ctx, t, q, "")
	until(ctx, t, "it is postponed", func() bool { return stats(ctx, t, q).Delayed == 1 })
	contains(t, log.String(), "49.7 days")
}
