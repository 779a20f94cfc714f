package ringway_test

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"ringway"
)

func TestACancelledTakeReturnsItsMessages(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueLease(time.Hour))
	for _, options := range [][]ringway.TakeOption{nil, {ringway.Acknowledged()}} {
		taking, cancel := context.WithCancel(ctx)
		ended := inBackground(func() error { return errorOf(q.Take(taking, 10, options...)) })
		until(ctx, t, "the take waits", func() bool { return stats(ctx, t, q).WaitingTakes > 0 })
		cancel()
		is(t, receive(ctx, t, ended), context.Canceled)
		put(ctx, t, q, "a")
		equal(t, takeAll(ctx, t, q, 1)[0].Deliveries, 1)
	}
}

func TestMoreTakesWaitThanOneConnectionMayHave(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	errs := make([]error, 1200)
	ended := inBackground(func() error {
		together(len(errs), func(i int) {
			errs[i] = errorOf(q.Take(ctx, 1, ringway.Acknowledged()))
		})
		return errors.Join(errs...)
	})
	until(ctx, t, "takes wait", func() bool { return stats(ctx, t, q).WaitingTakes > 100 })
	must(q.PutBatch(ctx, make([]ringway.Message, len(errs))))(t)
	check(t, receive(ctx, t, ended))
	equal(t, stats(ctx, t, q).Acks, uint64(len(errs)))
}

func TestEachWayToSettleAMessage(t *testing.T) {
	ctx := begin(t)
	client := connect(t, shared.Address)
	q := must(client.Declare(ctx, newName(), ringway.QueueLease(time.Hour)))(t)
	must(q.PutBatch(ctx, make([]ringway.Message, 7)))(t)
	d := must(q.Take(ctx, 7))(t)
	equal(t, d.Lease, time.Hour)
	is(t, errorOf(d.Ack(ctx, 7)), ringway.ErrInvalidOption)
	equal(t, must(d.Ack(ctx))(t), ringway.Settlement{})
	equal(t, must(d.Ack(ctx, 2, 0, 2))(t), ringway.Settlement{Settled: 2})
	equal(t, must(d.NackAfter(ctx, time.Hour, 0, 1))(t), ringway.Settlement{Settled: 1, Stale: 1})
	equal(t, must(d.Ack(ctx, 0))(t), ringway.Settlement{Stale: 1})
	is(t, errorOf(d.Ack(ctx, 1)), ringway.ErrStale)
	const tooLong = 50 * 24 * time.Hour
	is(t, errorOf(d.NackAfter(ctx, tooLong, 3)), ringway.ErrInvalidOption)
	is(t, errorOf(d.Finish(ctx, 3, nil, ringway.Postpone(tooLong))), ringway.ErrInvalidOption)
	must(d.Finish(ctx, 3, nil, nil))(t)
	must(d.Finish(ctx, 4, nil, ringway.Postpone(time.Hour)))(t)
	must(d.Finish(ctx, 5, nil, ringway.Reject(errors.New("no such \xff customer"))))(t)
	equal(t, must(d.Extend(ctx, 0))(t), 1)
	equal(t, must(d.AckAll(ctx))(t), ringway.Settlement{Settled: 1, Stale: 6})
	is(t, errorOf(d.Extend(ctx, 0)), ringway.ErrNoSuchLease)
	equal(t, stats(ctx, t, q).Delayed, 2)

	var letters []string
	for letter, err := range client.Queue(q.Name()+".dead").Browse(ctx, ringway.MessageReady) {
		check(t, err)
		letters = append(letters, letter.Header("ringway-error"))
	}
	equal(t, letters, []string{"no such \uFFFD customer"})
	check(t, q.Pause(ctx, ringway.PausePuts))
	check(t, q.Pause(ctx, ringway.PauseTakes))
	moved, refused, err := q.Redrive(ctx)
	is(t, err, ringway.ErrMoveRefused)
	equal(t, []uint64{moved, refused}, []uint64{0, 1})
	check(t, q.Resume(ctx))
	moved, refused, err = q.Redrive(ctx)
	check(t, err)
	equal(t, []uint64{moved, refused, stats(ctx, t, q).Ready}, []uint64{1, 0, 1})
}

func TestAGroupThatIsCreatedAgainIsFound(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	for _, text := range []string{"first", "second"} {
		check(t, q.DeclareGroup(ctx, "audit", ringway.FromLatest()))
		put(ctx, t, q, text)
		d := must(q.Take(ctx, 9, ringway.InGroup("audit")))(t)
		equal(t, payloads(d.Messages), []string{text})
		check(t, q.DeleteGroup(ctx, "audit"))
	}
}

func TestASubscriptionOutlivesItsConnectionButNotItsQueue(t *testing.T) {
	ctx := begin(t)
	var network network
	client := connect(t, shared.Address, network.option())
	q := must(client.Declare(ctx, newName(), ringway.QueueLease(time.Hour)))(t)
	put(ctx, t, q, "a")
	subscription := must(q.Subscribe(ctx, 4))(t)
	equal(t, must(subscription.Next(ctx))(t).Messages[0].Deliveries, 1)
	network.cut()
	equal(t, must(subscription.Next(ctx))(t).Messages[0].Deliveries, 2)

	must(q.Delete(ctx))(t)
	is(t, errorOf(subscription.Next(ctx)), ringway.ErrNoSuchQueue)
	must(subscription.Close(ctx))(t)
	is(t, errorOf(subscription.Next(ctx)), ringway.ErrClosed)
}

func TestRecyclingADeliveryChangesNoOtherOne(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueLease(time.Hour))
	var kept []*ringway.Delivery
	for round := range 60 {
		batch := make([]ringway.Message, 20+round%7)
		for i := range batch {
			payload := bytes.Repeat([]byte{byte(round)}, 200)
			if batch[i] = ringway.NewMessage(payload); round%2 == 0 {
				batch[i] = ringway.NewMessage(payload, ringway.Header("round", "even"))
			}
		}
		must(q.PutBatch(ctx, batch))(t)
		d := must(q.Take(ctx, len(batch)))(t)
		equal(t, must(d.AckAll(ctx))(t).Settled, len(batch))
		if round%3 == 0 {
			kept = append(kept, d)
			continue
		}
		d.Recycle()
		d.Recycle()
		is(t, errorOf(d.AckAll(ctx)), ringway.ErrInvalidOption)
		is(t, errorOf(d.Nack(ctx, 0)), ringway.ErrInvalidOption)
	}
	for number, d := range kept {
		for _, message := range d.Messages {
			equal(t, bytes.Count(message.Payload, []byte{byte(3 * number)}), 200)
			equal(t, message.Header("round") == "even", number%2 == 0)
		}
	}
}

func TestNextSkipsADeliveryWhoseLeaseHasEnded(t *testing.T) {
	ctx := begin(t)
	const lease = 50 * time.Millisecond
	q := declare(ctx, t, ringway.QueueLease(lease), ringway.QueueDeliveriesMax(1))
	subscription := must(q.Subscribe(ctx, 4))(t)
	put(ctx, t, q, "a")
	until(ctx, t, "it has arrived and expired", func() bool {
		return subscription.Waiting() == 1 && stats(ctx, t, q).DeadLettered == 1
	})
	time.Sleep(lease)
	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	is(t, errorOf(subscription.Next(short)), context.DeadlineExceeded)
}
