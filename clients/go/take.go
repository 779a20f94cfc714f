package ringway

import (
	"context"
	"math"
	"time"

	"ringway/internal/wire"
)

// TakeOption is an option of [Queue.Take] and [Queue.Subscribe].
type TakeOption func(*takeSettings)

type takeSettings struct {
	group        string
	wait, lease  time.Duration
	acknowledged bool
	leavesLong   bool
}

// InGroup consumes as a member of this group, instead of the group "default".
func InGroup(name string) TakeOption { return func(s *takeSettings) { s.group = name } }

// Lease sets how long the lease lasts, instead of the queue's time.
func Lease(d time.Duration) TakeOption { return func(s *takeSettings) { s.lease = d } }

// Wait limits how long [Queue.Take] waits for a first message; 0 does not wait.
func Wait(d time.Duration) TakeOption { return func(s *takeSettings) { s.wait = d } }

// Acknowledged lets [Queue.Take] acknowledge the messages before it returns them. They are lost if
// the program fails afterwards.
func Acknowledged() TakeOption { return func(s *takeSettings) { s.acknowledged = true } }

// LeaveLongPayloads leaves payloads over 64 KiB in the server, so that [Delivery.WritePayload] can
// stream them. Their field Payload is empty.
func LeaveLongPayloads() TakeOption { return func(s *takeSettings) { s.leavesLong = true } }

func newTakeSettings(options []TakeOption) *takeSettings {
	settings := &takeSettings{wait: math.MaxInt64}
	for _, option := range options {
		option(settings)
	}
	return settings
}

// Take leases up to messagesMax messages, which is at most 4,096. It returns as soon as there is
// one. It waits until the context ends; with the option [Wait], an empty delivery ends the wait.
//
// Messages that are not acknowledged before their lease ends are delivered again. If messages
// arrive for a take whose context has ended, they return to the queue and that delivery does not
// count.
func (q *Queue) Take(
	ctx context.Context, messagesMax int, options ...TakeOption,
) (*Delivery, error) {
	settings := newTakeSettings(options)
	if messagesMax < 1 || messagesMax > math.MaxInt32 {
		return nil, refusal(ErrInvalidOption, "a take asks for 1 to 4,096 messages")
	}
	if err := checkUnit("the lease", settings.lease); err != nil {
		return nil, err
	}
	if settings.acknowledged && settings.leavesLong {
		return nil, refusal(ErrInvalidOption, "Acknowledged excludes LeaveLongPayloads")
	}
	// The first request does not wait, so it can ask for more bytes than a waiting one may promise.
	began := time.Now()
	d, err := q.takeOnce(ctx, settings, messagesMax, 0)
	for err == nil && len(d.Messages) == 0 {
		left := settings.wait - time.Since(began)
		if left <= 0 {
			return d, nil
		}
		d, err = q.takeOnce(ctx, settings, messagesMax, withinDeadline(ctx, left))
	}
	if err != nil {
		return nil, err
	}
	q.follow(d)
	d.leavesLong = settings.leavesLong
	if err := d.loadAll(ctx); err != nil {
		d.abandon(ctx)
		return nil, err
	}
	d.handOut(nil)
	if settings.acknowledged {
		// The server's own mode for this would lose the messages of a cancelled take. So would an
		// error for late ones, since the other messages are acknowledged.
		_, err := d.AckAll(context.WithoutCancel(ctx))
		if late, isLate := err.(*LateError); err != nil && (!isLate || late.isGone) {
			return nil, err
		}
	}
	return d, nil
}

// takeOnce sends one take. It may return without messages before the time is over.
func (q *Queue) takeOnce(
	ctx context.Context, settings *takeSettings, messagesMax int, wait time.Duration,
) (*Delivery, error) {
	take := func(found *foundQueue, group uint32) (*Delivery, error) {
		if err := q.client.awaitGrace(ctx); err != nil {
			return nil, err
		}
		r := request{kind: wire.Take, partition: wire.PartitionOf(found.id)}
		if last := q.lastLease.Load(); last != 0 && found.Parts > 1 {
			r.partition = wire.PartitionOf(last)
		}
		bytesMax, waitMS := uint32(0), min(millis32(min(wait, takeWaitMax)), found.WaitMaxMS)
		if waitMS > 0 {
			r.class, bytesMax = classTake, waitingTakeBytes
		} else if wait > 0 { // the queue allows no wait
			if err := sleep(ctx, min(wait, takePoll)); err != nil {
				return nil, err
			}
		}
		r.body = wire.NewBody(found.id).U32(uint32(messagesMax)).U32(bytesMax).
			U32(waitMS).U32(millis32(settings.lease)).U32(group).U32(0)
		r.abandoned = func(body []byte) {
			if d, err := parseDelivery(q, found.id, body); err == nil && len(d.Messages) > 0 {
				q.client.giveBack(d)
			}
		}
		body, err := q.client.do(ctx, &r)
		if waitMS > 0 && refusedWith(err, ErrNoSuchLease, ErrInvalidOption) {
			// The queue was spread, or has got a shorter limit for waits.
			if now, failure := q.describe(ctx, found.id); failure == nil &&
				(refusedWith(err, ErrNoSuchLease) || now.WaitMaxMS < waitMS) {
				return &Delivery{queue: q}, nil
			}
		}
		if err != nil {
			return nil, err
		}
		return parseDelivery(q, found.id, body)
	}
	return inGroup(ctx, q, settings.group, take)
}

// follow lets the next take go to the part of a delivery, unless the last part had more urgent
// messages. The server asks other parts now and then. If it does so twice, the last one is empty.
func (q *Queue) follow(d *Delivery) {
	var priority uint64
	if len(d.Messages) > 0 {
		priority = d.Messages[0].Sequence >> 60
	}
	isOther := wire.PartitionOf(d.lease) != wire.PartitionOf(q.lastLease.Load())
	if isOther && priority < q.lastPriority.Load() {
		q.lastPriority.Store(0)
		return
	}
	q.lastLease.Store(d.lease)
	q.lastPriority.Store(priority)
}
