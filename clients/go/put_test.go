package ringway_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"ringway"
)

func TestAttributesArrive(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	put(ctx, t, q, "body", ringway.Key("k"), ringway.Priority(5), ringway.TTL(time.Hour),
		ringway.At(time.Now().Add(-time.Hour)), ringway.JobID("id"), ringway.Tenant("tenant"),
		ringway.Task("task"), ringway.Session("session"), ringway.AttemptsMax(3),
		ringway.Header("binary", "\x00\xff"), ringway.Header("empty", ""))
	m := takeAll(ctx, t, q, 1)[0]
	equal(t, []string{string(m.Payload), m.Key(), m.ID(), m.Tenant(), m.Task(), m.Session()},
		[]string{"body", "k", "id", "tenant", "task", "session"})
	equal(t, m.Priority(), 5)
	equal(t, maps.Collect(m.Headers()), map[string]string{
		"ringway-id": "id", "ringway-tenant": "tenant", "ringway-task": "task",
		"ringway-session": "session", "ringway-attempts": "3", "binary": "\x00\xff", "empty": "",
	})

	later := must(q.Put(ctx, nil, ringway.At(time.Now().Add(time.Hour))))(t)
	equal(t, later.Scheduled, true)
	equal(t, must(q.Remove(ctx, later.Sequence, 77))(t), 1)
}

func TestInvalidArgumentsAreRefused(t *testing.T) {
	ctx := begin(t)
	q, long := declare(ctx, t), strings.Repeat("x", 1000)
	for _, option := range []ringway.PutOption{
		ringway.Priority(8), ringway.Priority(-1), ringway.TTL(-1), ringway.Key(long + long),
		ringway.Header("", "v"), ringway.Header(long, ""), ringway.Header("n", long+long),
		ringway.AttemptsMax(-1), ringway.JobID("a\nb"), ringway.JobID("@bob"),
		ringway.Delay(200 * 365 * 24 * time.Hour),
	} {
		is(t, errorOf(q.Put(ctx, nil, option)), ringway.ErrInvalidOption)
		err := errorOf(q.PutBatch(ctx, []ringway.Message{{}, ringway.NewMessage(nil, option), {}}))
		is(t, err, ringway.ErrInvalidOption)
		contains(t, err.Error(), "index 1")
	}
	header := ringway.Header("n", long)
	is(t, errorOf(q.Put(ctx, nil, header, header, header, header, header)), ringway.ErrTooLarge)
	batch := make([]ringway.Message, 17)
	for i := range batch {
		batch[i].Payload = make([]byte, 64<<10)
	}
	is(t, errorOf(q.PutBatch(ctx, batch)), ringway.ErrTooLarge)
	is(t, errorOf(q.Take(ctx, 0)), ringway.ErrInvalidOption)
	is(t, errorOf(q.Take(ctx, 4097)), ringway.ErrInvalidOption)
	is(t, errorOf(q.Subscribe(ctx, 1, ringway.Acknowledged())), ringway.ErrInvalidOption)
	is(t, q.Work(ctx, 0, nil), ringway.ErrInvalidOption)
	client := connect(t, shared.Address)
	for _, name := range []string{"", "a b", long} {
		is(t, errorOf(client.Declare(ctx, name)), ringway.ErrInvalidName)
	}
	is(t, errorOf(client.Open(ctx, newName())), ringway.ErrNoSuchQueue)
	contains(t, errorOf(client.Queue("missing").Put(ctx, nil)).Error(), `queue "missing"`)
	equal(t, stats(ctx, t, q).Puts, 0)
}

func TestConcurrentPutsHaveTheirOwnResults(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueDedup(time.Hour))
	const count = 900
	receipts, errs := make([]ringway.Receipt, count), make([]error, count)
	together(count, func(i int) {
		// Only the server refuses the first kind. The second one has ten different messages.
		options := [][]ringway.PutOption{
			{ringway.JobID("a\nb")}, {ringway.DedupID(fmt.Sprint(i % 10))},
			{ringway.Priority(i % 8)},
		}[i%3]
		if i%2 == 0 {
			options = append(options, ringway.KeepEarlier())
		}
		receipts[i], errs[i] = q.Put(ctx, []byte(fmt.Sprint(i)), options...)
	})
	stored := map[uint64]string{}
	for i, err := range errs {
		if i%3 == 0 {
			is(t, err, ringway.ErrInvalidOption)
		} else if i%6 == 1 && err != nil {
			is(t, err, ringway.ErrConflict)
		} else if check(t, err); !receipts[i].Duplicate {
			stored[receipts[i].Sequence] = fmt.Sprint(i)
		}
	}
	equal(t, len(stored), count/3+10)
	for _, m := range takeAll(ctx, t, q, len(stored)) {
		equal(t, string(m.Payload), stored[m.Sequence])
	}
	equal(t, stats(ctx, t, q).Messages, 0)
}

func TestAFullQueueTakesAsManyConcurrentPutsAsFit(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueMessagesMax(30))
	errs := make([]error, 200)
	together(len(errs), func(i int) { errs[i] = errorOf(q.Put(ctx, nil)) })
	stored := 0
	for _, err := range errs {
		if code := ringway.Code(0); errors.As(err, &code) {
			equal(t, code, ringway.ErrQueueFull)
			equal(t, code.RetryAfter(), 100*time.Millisecond)
		} else {
			check(t, err)
			stored++
		}
	}
	equal(t, stored, 30)
}

// More puts are held than the server reads from one connection.
func TestHeldPutsDoNotBlockTheirConsumer(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueMessagesMax(100), ringway.QueueWhenFull(ringway.FullHold),
		ringway.QueueWaitMax(time.Hour))
	errs := make([]error, 1300)
	ended := inBackground(func() error {
		together(len(errs), func(i int) {
			errs[i] = errorOf(q.PutBatch(ctx, make([]ringway.Message, 1)))
		})
		return errors.Join(errs...)
	})
	until(ctx, t, "puts are held", func() bool { return stats(ctx, t, q).HeldPuts >= 32 })
	takeAll(ctx, t, q, len(errs))
	check(t, receive(ctx, t, ended))
}

func TestAPutWhoseReplyIsLost(t *testing.T) {
	ctx := begin(t)
	server := serve(t)
	observer := connect(t, server.Address)
	for _, dedup := range []time.Duration{0, time.Hour} {
		var network network
		client := connect(t, server.Address, network.option())
		q := must(client.Declare(ctx, newName(), ringway.QueueDedup(dedup)))(t)
		network.deafen()
		ended := inBackground(func() error { return errorOf(q.Put(ctx, []byte("once"))) })
		seen := observer.Queue(q.Name())
		until(ctx, t, "it is stored", func() bool { return stats(ctx, t, seen).Ready == 1 })
		if network.cut(); dedup == 0 {
			is(t, receive(ctx, t, ended), ringway.ErrOutcomeUnknown)
		} else {
			check(t, receive(ctx, t, ended))
		}
		equal(t, stats(ctx, t, q).Ready, 1)
	}
}

func TestAPutThatIsCancelledBeforeItIsSentIsNeverStored(t *testing.T) {
	ctx := begin(t)
	var network network
	q := must(connect(t, shared.Address, network.option()).Declare(ctx, newName()))(t)
	network.down.Store(true)
	network.cut()
	waiting := inBackground(func() error { return errorOf(q.Stats(ctx)) })
	until(ctx, t, "the client connects again", func() bool { return network.refused.Load() > 2 })

	short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	errs, left := make([]error, 40), make(chan struct{}, 20)
	ended := inBackground(func() error {
		together(len(errs), func(i int) {
			errs[i] = errorOf(q.Put([]context.Context{ctx, short}[i%2], []byte{byte(i)}))
			if i%2 == 1 {
				left <- struct{}{}
			}
		})
		return nil
	})
	for range cap(left) {
		receive(ctx, t, left)
	}
	network.down.Store(false)
	check(t, errors.Join(receive(ctx, t, ended), receive(ctx, t, waiting)))
	for i, err := range errs {
		is(t, err, []error{nil, context.DeadlineExceeded}[i%2])
		equal(t, errors.Is(err, ringway.ErrOutcomeUnknown), false)
	}
	for _, m := range takeAll(ctx, t, q, 20) {
		equal(t, m.Payload[0]%2, 0)
	}
	equal(t, stats(ctx, t, q).Puts, 20)
}

func TestEachOptionOfAQueueReachesTheServer(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueMessagesMax(5), ringway.QueueBytesMax(2<<20),
		ringway.QueueWhenFull(ringway.FullDropOldest), ringway.QueueLease(time.Second),
		ringway.QueueWaitMax(0), ringway.QueueDeliveriesMax(0),
		ringway.QueueLevel(ringway.LevelMemory),
		ringway.QueueWeightedPriorities(), ringway.QueueTTL(time.Hour),
		ringway.QueueDeadLetterExpired(true), ringway.QueueBackoff(time.Millisecond),
		ringway.QueueBackoffMax(time.Second), ringway.QueueDedup(time.Second),
		ringway.QueueKeep(time.Second), ringway.QueueIdle(time.Hour), ringway.QueueRate("10/s"))
	check(t, q.Alter(ctx, ringway.QueueConcurrency(4), ringway.QueueTenantRate("1/s"),
		ringway.QueueTenantConcurrency(2), ringway.QueueTrack(time.Second),
		ringway.QueueDeadLetters("failed"), ringway.QueueSetting("key_batches", true)))
	options := must(q.Options(ctx))(t)
	for name, want := range map[string]any{
		"messages_max": 5., "bytes_max": 2097152., "full_policy": "drop-oldest", "lease_ms": 1e3,
		"wait_max_ms": 0., "deliveries_max": 0., "level": "memory", "priority": "weighted",
		"ttl_ms": 36e5, "dead_letter_expired": true, "backoff_ms": 1., "backoff_max_ms": 1e3,
		"dedup_ms": 1e3, "keep_ms": 1e3, "idle_ms": 36e5, "rate": "10/s", "concurrency": 4.,
		"tenant_rate": "1/s", "tenant_concurrency": 2., "track_ms": 1e3, "dead_letters": "failed",
		"key_batches": true,
	} {
		equal(t, []any{name, options[name]}, []any{name, want})
	}
	is(t, q.Alter(ctx, ringway.QueueSetting("colour", "red")), ringway.ErrInvalidOption)

	// A take waits also in a queue that allows no wait.
	put(ctx, t, q, "later", ringway.Delay(200*time.Millisecond))
	equal(t, payloads(must(q.Take(ctx, 1))(t).Messages), []string{"later"})

	check(t, q.Pause(ctx, ringway.PausePuts))
	is(t, errorOf(q.Put(ctx, nil)), ringway.ErrPaused)
	check(t, q.Resume(ctx))
	put(ctx, t, q, "resumed")
}
