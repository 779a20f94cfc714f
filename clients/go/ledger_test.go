package ringway_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"ringway"
	"ringway/internal/wire"
)

func late(t *testing.T, err error) *ringway.LateError {
	t.Helper()
	is(t, err, ringway.ErrStale)
	var late *ringway.LateError
	equal(t, errors.As(err, &late), true)
	return late
}

// expired returns a delivery of two messages whose lease has ended.
func expired(ctx context.Context, t *testing.T, q *ringway.Queue) *ringway.Delivery {
	must(q.PutBatch(ctx, make([]ringway.Message, 2)))(t)
	d := must(q.Take(ctx, 2, ringway.Lease(20*time.Millisecond)))(t)
	until(ctx, t, "the lease has ended", func() bool { return stats(ctx, t, q).Ready == 2 })
	return d
}

func TestEachLateSettlementFails(t *testing.T) {
	ctx := begin(t)
	d := expired(ctx, t, declare(ctx, t))
	for range 2 {
		settlement, err := d.AckAll(ctx)
		equal(t, settlement, ringway.Settlement{Stale: 2})
		equal(t, late(t, err).Settlement, settlement)
		for _, err := range []error{
			errorOf(d.Ack(ctx, 1)), errorOf(d.Nack(ctx, 1)), errorOf(d.Reject(ctx, 1)),
			errorOf(d.NackAfter(ctx, time.Hour, 1)), errorOf(d.Finish(ctx, 1, nil, nil)),
			errorOf(d.Finish(ctx, 1, nil, errors.New("no"))),
			errorOf(d.Finish(ctx, 1, nil, ringway.Postpone(time.Hour))),
			errorOf(d.Finish(ctx, 1, nil, ringway.Refuse(nil))),
		} {
			equal(t, late(t, err).Indices, []int{1})
			equal(t, errors.Is(err, ringway.ErrOutcomeUnknown), false)
		}
	}
}

func TestALateTransferFailsOnEachShard(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	d := expired(ctx, t, q)
	for isStored := false; !isStored; {
		to := declare(ctx, t)
		_, err := d.Transfer(ctx, []int{0}, to, ringway.Message{})
		is(t, err, ringway.ErrStale)
		isStored = stats(ctx, t, to).Puts > 0
		equal(t, errors.Is(err, ringway.ErrOutcomeUnknown), isStored)
	}
}

func TestALateMessageDoesNotKeepTheOthersFromBeingSettled(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueLease(time.Hour))
	must(q.PutBatch(ctx, make([]ringway.Message, 4)))(t)
	d := must(q.Take(ctx, 4))(t)
	must(d.Nack(ctx, 1))(t)
	settlement, err := d.Ack(ctx, 0, 1, 2)
	equal(t, settlement, ringway.Settlement{Settled: 2, Stale: 1})
	equal(t, late(t, err).Indices, []int{1})
	contains(t, err.Error(), "2 messages were settled, and 1 were not")
	equal(t, stats(ctx, t, q).Acks, 2)

	must(q.Delete(ctx))(t)
	must(d.Ack(ctx, 0, 2))(t)
	_, err = d.AckAll(ctx)
	is(t, err, ringway.ErrNoSuchQueue)
	equal(t, late(t, err).Indices, []int{3})
}

func TestConcurrentAcknowledgementsAgree(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueLease(time.Hour))
	put(ctx, t, q, "")
	d, errs := must(q.Take(ctx, 1))(t), make([]error, 50)
	together(len(errs), func(i int) { errs[i] = errorOf(d.AckAll(ctx)) })
	check(t, errors.Join(errs...))
}

func TestAnAcknowledgementWithoutAReplyIsJudgedByItsLease(t *testing.T) {
	for _, isLate := range []bool{false, true} {
		t.Run(fmt.Sprint("late=", isLate), func(t *testing.T) {
			ctx := begin(t)
			watched := declare(ctx, t, ringway.QueueLease(time.Hour))
			var network network
			q := connect(t, shared.Address, network.option()).Queue(watched.Name())
			put(ctx, t, q, "")
			d := must(q.Take(ctx, 1))(t)
			if isLate {
				d = expired(ctx, t, q)
			}
			before := network.requests(wire.Ack)
			network.stall()
			acked := inBackground(func() error { return errorOf(d.AckAll(ctx)) })
			until(ctx, t, "it is sent", func() bool {
				return network.requests(wire.Ack) > before &&
					(isLate || stats(ctx, t, watched).Acks == 1)
			})
			network.cut()
			network.down.Store(false)
			if err := receive(ctx, t, acked); isLate {
				is(t, late(t, err), ringway.ErrOutcomeUnknown)
			} else {
				check(t, err)
			}
		})
	}
}

func TestAPutWithoutAReplyIsRepeatedOnlyWithAnID(t *testing.T) {
	for _, id := range []string{"", "order-7", "ringway-after-0-7"} {
		for _, isCall := range []bool{false, true} {
			t.Run(fmt.Sprint(id, " call=", isCall), func(t *testing.T) {
				ctx := begin(t)
				watched := declare(ctx, t)
				var network network
				q := connect(t, shared.Address, network.option()).Queue(watched.Name())
				named := func(id string) []ringway.PutOption {
					if id == "" {
						return nil
					}
					return []ringway.PutOption{ringway.DedupID(id)}
				}
				send := func(id string) error {
					return errorOf(q.Put(ctx, nil, named(id)...))
				}
				if isCall {
					work(ctx, t, watched, 1, echo)
					send = func(id string) error {
						return errorOf(q.Call(ctx, nil, named(id)...))
					}
				}
				check(t, send(""))
				network.stall()
				sent := inBackground(func() error { return send(id) })
				until(ctx, t, "it is stored", func() bool {
					return stats(ctx, t, watched).Puts == 2
				})
				network.cut()
				network.down.Store(false)
				if err := receive(ctx, t, sent); id == "order-7" {
					check(t, err)
				} else {
					is(t, err, ringway.ErrOutcomeUnknown)
				}
				equal(t, stats(ctx, t, watched).Puts, 2)
			})
		}
	}
}
