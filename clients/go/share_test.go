package ringway_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"ringway"
)

// countingDials returns a client of a new server, and the number of its connections so far.
func countingDials(t *testing.T, flags ...string) (*ringway.Client, *atomic.Int64) {
	var dials atomic.Int64
	return connect(t, serve(t, flags...).Address, redirected(func(address string) string {
		dials.Add(1)
		return address
	})), &dials
}

func awaitPools(ctx context.Context, t *testing.T, q *ringway.Queue, count uint64) {
	t.Helper()
	until(ctx, t, "it has so many pools", func() bool {
		return uint64(stats(ctx, t, q).Subscriptions) == count
	})
}

func TestPoolsShareAConnectionAndEndAlone(t *testing.T) {
	ctx := begin(t)
	client, dials := countingDials(t, "--shards", "1")
	lasting, g := must(client.Declare(ctx, "lasting", tracked))(t), newGate()
	work(ctx, t, lasting, 1, g.handle)
	put(ctx, t, lasting, "wait", ringway.JobID("long"))
	receive(ctx, t, g.begun)
	// More pools come and go than the connection has slots. Some stop before they have begun.
	for i := range 600 {
		q := must(client.Declare(ctx, newName()))(t)
		drain := work(ctx, t, q, 2, nothing)
		if i%3 > 0 {
			awaitPools(ctx, t, q, 1)
		}
		if i%3 == 2 {
			must(q.Delete(ctx))(t)
		}
		check(t, drain())
		if i%3 < 2 {
			awaitPools(ctx, t, q, 0)
		}
	}
	close(g.open)
	equal(t, finished(ctx, t, lasting, "long"), "done 1 result")
	equal(t, dials.Load(), 2)
}

func TestEachPoolOnAConnectionHasItsWholeCreditForLongMessages(t *testing.T) {
	ctx := begin(t)
	client, dials := countingDials(t, "--shards", "1")
	var running atomic.Int64
	for range 4 {
		q := must(client.Declare(ctx, newName()))(t)
		together(100, func(int) { must(q.Put(ctx, make([]byte, 60_000)))(t) })
		work(ctx, t, q, 100, func(ctx context.Context, _ *ringway.Job) error {
			running.Add(1)
			<-ctx.Done()
			return nil
		}, ringway.DrainTimeout(time.Millisecond))
	}
	until(ctx, t, "all jobs run", func() bool { return running.Load() == 400 })
	equal(t, dials.Load(), 2)
}

func TestPoolsThatCannotShareGetTheirOwnConnections(t *testing.T) {
	ctx := begin(t)
	client, _ := countingDials(t, "--shards", "2")
	twice := must(client.Declare(ctx, "twice"))(t)
	queues := []*ringway.Queue{twice, twice}
	for range 3 {
		queues = append(queues, must(client.Declare(ctx, newName(), ringway.QueueSpread(2)))(t))
	}
	runJobs(ctx, t, queues)(3)
	awaitPools(ctx, t, twice, 2)
}
