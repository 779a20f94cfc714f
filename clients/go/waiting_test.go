package ringway_test

import (
	"context"
	"testing"
	"time"

	"ringway"
)

// Together the full queues hold more puts than one connection has slots for.
func TestHeldPutsDoNotBlockPutsToOtherQueues(t *testing.T) {
	ctx := begin(t)
	client := connect(t, serve(t).Address)
	holding := func() *ringway.Queue {
		return must(client.Declare(ctx, newName(), ringway.QueueMessagesMax(1),
			ringway.QueueWhenFull(ringway.FullHold), ringway.QueueWaitMax(time.Hour)))(t)
	}
	var full *ringway.Queue
	for range 9 {
		full = holding()
		put(ctx, t, full, "first")
		putting, abandon := context.WithCancel(ctx)
		ended := inBackground(func() error {
			together(60, func(int) { full.PutBatch(putting, make([]ringway.Message, 1)) })
			return nil
		})
		until(ctx, t, "puts are held", func() bool { return stats(ctx, t, full).HeldPuts >= 32 })
		abandon()
		receive(ctx, t, ended)
	}
	put(ctx, t, must(client.Declare(ctx, newName()))(t), "a")
	put(ctx, t, holding(), "a")

	// The abandoned puts end their turns when they are stored.
	equal(t, stats(ctx, t, full).HeldPuts, 32)
	takeAll(ctx, t, full, 33)
	put(ctx, t, full, "last")
}

func TestAbandonedTakesDoNotBlockOtherOnes(t *testing.T) {
	ctx := begin(t)
	client := connect(t, serve(t).Address)
	idle, other := must(client.Declare(ctx, "idle"))(t), must(client.Declare(ctx, "other"))(t)
	taking, abandon := context.WithCancel(ctx)
	ended := inBackground(func() error {
		together(700, func(int) { idle.Take(taking, 1) })
		return nil
	})
	until(ctx, t, "more takes wait than one connection has slots", func() bool {
		return stats(ctx, t, idle).WaitingTakes > 512
	})
	abandon()
	receive(ctx, t, ended)
	taken := inBackground(func() error { return errorOf(other.Take(ctx, 1)) })
	until(ctx, t, "the take waits", func() bool { return stats(ctx, t, other).WaitingTakes == 1 })
	put(ctx, t, other, "a")
	check(t, receive(ctx, t, taken))
}
