package ringway_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"ringway"
)

func holding(messagesMax int64) []ringway.QueueOption {
	return []ringway.QueueOption{
		ringway.QueueMessagesMax(messagesMax), ringway.QueueWhenFull(ringway.FullHold),
		ringway.QueueWaitMax(time.Hour),
	}
}

// Together the full queues hold more puts than one connection has slots for.
func TestHeldPutsDoNotBlockPutsToOtherQueues(t *testing.T) {
	ctx := begin(t)
	client := connect(t, serve(t).Address)
	for range 9 {
		full := must(client.Declare(ctx, newName(), holding(1)...))(t)
		put(ctx, t, full, "first")
		go together(60, func(int) { full.PutBatch(ctx, make([]ringway.Message, 1)) })
		until(ctx, t, "puts are held", func() bool { return stats(ctx, t, full).HeldPuts == 32 })
	}
	put(ctx, t, must(client.Declare(ctx, newName()))(t), "a")
	put(ctx, t, must(client.Declare(ctx, newName(), holding(1)...))(t), "a")
}

func TestAbandonedPutsAndCallsAreNotHeld(t *testing.T) {
	ctx := begin(t)
	var network network // its sockets cannot close one side alone
	for _, options := range [][]ringway.Option{nil, {network.option()}} {
		q := must(connect(t, shared.Address, options...).Declare(ctx, newName(), holding(1)...))(t)
		put(ctx, t, q, "first")
		for _, request := range []func(context.Context) error{
			func(ctx context.Context) error { return errorOf(q.Put(ctx, nil)) },
			func(ctx context.Context) error { return errorOf(q.Call(ctx, nil)) },
		} {
			waiting, abandon := context.WithCancel(ctx)
			ended := inBackground(func() error { return request(waiting) })
			until(ctx, t, "it is held", func() bool { return stats(ctx, t, q).HeldPuts == 1 })
			abandon()
			is(t, receive(ctx, t, ended), context.Canceled)
			until(ctx, t, "it is dropped", func() bool { return stats(ctx, t, q).HeldPuts == 0 })
		}
		takeAll(ctx, t, q, 1)
		put(ctx, t, q, "last")
		equal(t, payloads(takeAll(ctx, t, q, 1)), []string{"last"})
	}
}

// The impatient puts share batches and the connection with the patient ones.
func TestWithdrawingHeldPutsStoresTheOtherOnesOnce(t *testing.T) {
	ctx := begin(t)
	withdrawMany(ctx, t, declare(ctx, t, holding(4)...))

	// With only the first address, most queues are reached through another shard.
	folder, server := t.TempDir(), newServer(t)
	file := func(name string) string { return filepath.Join(folder, name+".pem") }
	command(t, folder, "cert", "dev", folder, "--name", server.Host)
	check(t, server.Start("--shards", "2",
		"--cert", file("server"), "--key", file("server-key")))
	client := connect(t, server.Address, ringway.WithCA(file("ca")))
	withdrawMany(ctx, t, must(client.Declare(ctx, newName(), holding(4)...))(t))
}

func withdrawMany(ctx context.Context, t *testing.T, q *ringway.Queue) {
	errs := make([]error, 160)
	ended := inBackground(func() error {
		together(16, func(first int) {
			for i := first; i < len(errs); i += 16 {
				patience := []time.Duration{time.Hour, 3 * time.Millisecond}[first%2]
				putting, cancel := context.WithTimeout(ctx, patience)
				errs[i] = errorOf(q.Put(putting, fmt.Append(nil, i)))
				cancel()
			}
		})
		return nil
	})
	stored := map[string]int{}
	for len(ended) == 0 || stats(ctx, t, q).Ready > 0 {
		d := must(q.Take(ctx, 4, ringway.Acknowledged(), ringway.Wait(10*time.Millisecond)))(t)
		for _, payload := range payloads(d.Messages) {
			stored[payload]++
		}
	}
	receive(ctx, t, ended)
	for i, err := range errs {
		// A withdrawal that takes over a second leaves the outcome of patient puts unknown.
		count, unknown := stored[fmt.Sprint(i)], errors.Is(err, ringway.ErrOutcomeUnknown)
		isWrong := (count == 1) != (err == nil) || i%2 == 0 && err != nil
		if count > 1 || isWrong && !unknown {
			t.Errorf("put %d is stored %d times, and has the error %v", i, count, err)
		}
	}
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
	until(ctx, t, "their waits end", func() bool { return stats(ctx, t, idle).WaitingTakes == 0 })
	taken := inBackground(func() error { return errorOf(other.Take(ctx, 1)) })
	until(ctx, t, "the take waits", func() bool { return stats(ctx, t, other).WaitingTakes == 1 })
	put(ctx, t, other, "a")
	check(t, receive(ctx, t, taken))
}
