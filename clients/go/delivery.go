package ringway

import (
	"context"
	"math"
	"slices"
	"time"

	"ringway/internal/wire"
)

// Delivery is a batch of messages under one lease. Its methods name messages by their index in
// Messages, and can be called concurrently.
//
// A method that settles messages fails with a [LateError] if the lease of any of them has ended.
// So does the acknowledgement of a message that the program has given back or rejected. Repeating
// an acknowledgement, a nack or a rejection succeeds.
type Delivery struct {
	Messages []Record
	// Lease is how long the lease lasts, from when the server sent the messages.
	Lease time.Duration
	// Dropped counts the messages that a full queue has dropped since the group's last delivery.
	Dropped int

	queue               *Queue
	queueID, lease      uint64
	hasLong, leavesLong bool
	// body and records are the memory for [Delivery.Recycle]. A program may change Messages.
	body       []byte
	records    []Record
	isRecycled bool
	// pushed is when a subscription has received it.
	pushed time.Time
	// mayBeLost is true if its pool was silent for so long that another one may have it by now.
	mayBeLost bool
	// ledger is nil unless the program has received the delivery.
	ledger *ledger
}

// Settlement counts the messages that a request has named. It is also valid with a [LateError].
type Settlement struct {
	// Settled messages were changed by this request.
	Settled int
	// Stale messages were settled before, or their lease has ended and they may be delivered again.
	Stale int
	// Unknown messages have a lease that the server does not know.
	Unknown int
}

// The special delays of a nack and of a failure.
const (
	delayBackoff = 0
	delayNever   = math.MaxUint32
)

func parseDelivery(q *Queue, queueID uint64, body []byte) (*Delivery, error) {
	taken, err := wire.ParseTaken(body)
	if err != nil {
		return nil, err
	}
	d := &Delivery{
		Messages: newRecords(int(taken.Count), body), Dropped: int(taken.Dropped),
		Lease: time.Duration(taken.LeaseMS) * time.Millisecond,
		queue: q, queueID: queueID, lease: taken.Lease,
	}
	d.body, d.records = body, d.Messages
	messages, records := d.Messages, taken.Records
	var details []recordDetails
	for _, run := range taken.Runs {
		for i := range messages[:run.Count] {
			attributes, payload, rest, ok := wire.CutRecord(records)
			if !ok {
				return nil, ErrProtocol
			}
			m := &messages[i]
			m.Payload, m.Sequence, m.Deliveries = payload, run.First+uint64(i), int(run.Value)
			if records = rest; len(attributes) > 0 {
				if len(details) == 0 {
					details = make([]recordDetails, len(messages)-i)
				}
				m.more, details = &details[0], details[1:]
				m.more.attributes = attributes
				d.hasLong = m.asSent() || d.hasLong
			}
		}
		messages = messages[run.Count:]
	}
	return d, nil
}

// AckAll acknowledges all messages of the delivery that the program has not settled.
func (d *Delivery) AckAll(ctx context.Context) (Settlement, error) {
	if d.isRecycled {
		return Settlement{}, errRecycled
	}
	if d.count() == 0 {
		return Settlement{}, nil
	}
	all := []span{{0, d.count()}}
	return d.ledger.settle(attempt{wayAck, all, true}, func() (verdicts, error) {
		return d.send(ctx, wire.Ack, d.fields(delayBackoff, all))
	})
}

// Ack says that messages are done.
func (d *Delivery) Ack(ctx context.Context, indices ...int) (Settlement, error) {
	return d.settleEach(ctx, wayAck, delayBackoff, indices)
}

// Nack gives messages back. They are delivered again after the queue's back-off, unless they have
// reached its limit of deliveries.
func (d *Delivery) Nack(ctx context.Context, indices ...int) (Settlement, error) {
	return d.settleEach(ctx, wayNack, delayBackoff, indices)
}

// NackAfter is like [Delivery.Nack] with a delay of up to 49.7 days instead of the back-off.
func (d *Delivery) NackAfter(
	ctx context.Context, delay time.Duration, indices ...int,
) (Settlement, error) {
	if err := checkDelay(delay); err != nil {
		return Settlement{}, err
	}
	return d.settleEach(ctx, wayNack, max(millis32(delay), 1), indices)
}

// Reject makes dead letters of messages at once.
func (d *Delivery) Reject(ctx context.Context, indices ...int) (Settlement, error) {
	return d.settleEach(ctx, wayReject, delayNever, indices)
}

// Finish ends a job as [Queue.Work] does after its handler. Without a failure, the result goes to
// the job's caller or workflow. A failure can be any error, also of [Reject], [RetryAfter] or
// [Postpone]. If the server refuses the request, the message stays leased.
func (d *Delivery) Finish(
	ctx context.Context, index int, result []byte, failure error,
) (Settlement, error) {
	if err := d.checkIndex(index); err != nil {
		return Settlement{}, err
	}
	if err := checkVerdict(failure); err != nil {
		return Settlement{}, err
	}
	o := newOutcome(result, failure)
	return d.ledger.settle(attempt{way: o.way(), spans: []span{{index, 1}}},
		func() (verdicts, error) { return d.finish(ctx, index, o) })
}

// Extend lets the lease end after this time from now; 0 stands for the queue's time. It returns how
// many messages are not settled, or [ErrNoSuchLease] if the lease has ended.
func (d *Delivery) Extend(ctx context.Context, lease time.Duration) (unsettled int, err error) {
	if err := checkUnit("the lease", lease); err != nil {
		return 0, err
	}
	fields := wire.NewBody(d.queueID).U64(d.lease).U32(millis32(lease)).U32(0)
	began := time.Now()
	numbers, err := parseNumber(d.queue.client.do(ctx, d.request(wire.Extend, fields)))
	if d.ledger != nil {
		d.ledger.renew(began, time.Duration(uint32(numbers))*time.Millisecond)
	}
	if refusedWith(err, ErrNoSuchQueue) {
		err = refusal(ErrNoSuchLease, "the queue of the lease is gone")
	}
	return int(numbers >> 32), err
}

// Transfer acknowledges messages and puts their results into a queue. If one shard has both queues,
// both happens or neither, and the error is [ErrStale] if the lease has ended. Otherwise the put
// comes first. If the lease has ended then, the results are stored, and the [LateError] matches
// [ErrOutcomeUnknown].
func (d *Delivery) Transfer(
	ctx context.Context, indices []int, to *Queue, results ...Message,
) (Settlement, error) {
	spans, err := d.spans(indices)
	if err != nil {
		return Settlement{}, err
	}
	if len(spans) == 0 {
		return Settlement{}, refusal(ErrInvalidOption, "a transfer names at least one message")
	}
	transfer := attempt{way: wayResult, spans: spans}
	var isStored bool
	settlement, err := d.ledger.settle(transfer, func() (verdicts, error) {
		answer, err := d.transfer(ctx, spans, to, results)
		isStored = err == nil
		return answer, err
	})
	if late, isLate := err.(*LateError); isLate && isStored {
		late.isDoubtful = true
	}
	return settlement, err
}

func (d *Delivery) transfer(
	ctx context.Context, spans []span, to *Queue, results []Message,
) (verdicts, error) {
	ack := d.fields(delayBackoff, spans)
	return with(ctx, to, func(found *foundQueue) (verdicts, error) {
		var batch records
		if err := to.encode(ctx, &batch, results); err != nil {
			return verdicts{}, err
		}
		fields := append(wire.Body{}.U32(uint32(len(ack))).U32(0), ack...)
		r := d.request(wire.Transfer, fields.U64(found.id).U32(uint32(batch.count)).U32(0))
		r.tail, r.once = batch.bytes, true
		body, err := d.queue.client.do(ctx, r)
		return parseVerdicts(r, body, err)
	})
}

// release returns messages to the queue, so that this delivery does not count.
func (d *Delivery) release(ctx context.Context, first, count int) (verdicts, error) {
	return d.send(ctx, wire.Finish, outcome{kind: outcomeNotBegun}.fields(d, span{first, count}))
}

// abandon gives up a delivery whose payloads could not be loaded. If the server is the cause, the
// messages wait for their lease to end, so that they reach the limit of deliveries at last.
func (d *Delivery) abandon(ctx context.Context) {
	if ctx.Err() != nil {
		d.queue.client.giveBack(d)
	}
}

// span is a range of the messages of a delivery.
type span struct{ first, count int }

func (d *Delivery) spans(indices []int) (spans []span, err error) {
	for _, index := range slices.Compact(slices.Sorted(slices.Values(indices))) {
		if err := d.checkIndex(index); err != nil {
			return nil, err
		}
		spans = appendIndex(spans, index)
	}
	return spans, nil
}

// appendIndex adds an index that is higher than all earlier ones.
func appendIndex(spans []span, index int) []span {
	if last := len(spans) - 1; last >= 0 && spans[last].first+spans[last].count == index {
		spans[last].count++
		return spans
	}
	return append(spans, span{index, 1})
}

func (d *Delivery) checkIndex(index int) error {
	if d.isRecycled {
		return errRecycled
	}
	if index < 0 || index >= d.count() {
		return refusal(ErrInvalidOption, "the delivery has %d messages, and none with the index %d",
			d.count(), index)
	}
	return nil
}

// count returns the number of messages that the program can name. It may have changed Messages.
func (d *Delivery) count() int {
	if d.ledger == nil {
		return 0
	}
	return min(len(d.Messages), len(d.ledger.standings))
}

// settleEach needs one request, since 4,096 messages have at most 2,048 separate ranges.
func (d *Delivery) settleEach(
	ctx context.Context, how way, delay uint32, indices []int,
) (Settlement, error) {
	spans, err := d.spans(indices)
	if err != nil || len(spans) == 0 {
		return Settlement{}, err
	}
	kind := wire.Nack
	if how == wayAck {
		kind = wire.Ack
	}
	return d.ledger.settle(attempt{way: how, spans: spans}, func() (verdicts, error) {
		return d.send(ctx, kind, d.fields(delay, spans))
	})
}

func (d *Delivery) fields(delay uint32, spans []span) wire.Body {
	fields := wire.NewBody(d.queueID).U64(d.lease).U32(uint32(len(spans))).U32(delay)
	for _, it := range spans {
		fields = fields.U32(uint32(it.first)).U32(uint32(it.count))
	}
	return fields
}

var errQueueGone = refusal(ErrNoSuchQueue, "the queue of the delivery is gone")

// send sends an ack, a nack or a finish. A late message is no error here.
func (d *Delivery) send(ctx context.Context, kind wire.Kind, fields []byte) (verdicts, error) {
	r := d.request(kind, fields)
	body, err := d.queue.client.do(ctx, r)
	return parseVerdicts(r, body, asGone(err))
}

func asGone(err error) error {
	if refusedWith(err, ErrNoSuchQueue) {
		return errQueueGone
	}
	return err
}

func (d *Delivery) request(kind wire.Kind, body []byte) *request {
	return &request{kind: kind, body: body, partition: wire.PartitionOf(d.lease)}
}

// control sends a request of job control about a message of the delivery. It returns true if the
// server may have got a copy whose reply was lost.
func (d *Delivery) control(
	ctx context.Context, field string, value object, answer any,
) (isRepeat bool, err error) {
	value["lease"] = d.lease
	r := d.request(wire.Control, wire.NewBody(d.queueID))
	err = d.queue.client.doJSON(ctx, r, field, value, answer)
	return r.isDoubted, asGone(err)
}

func parseVerdicts(r *request, body []byte, err error) (verdicts, error) {
	answer := verdicts{isRepeat: r.isDoubted}
	if err == nil {
		answer.Settled, err = wire.ParseSettled(body)
	}
	return answer, err
}
