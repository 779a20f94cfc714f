package ringway

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"strconv"
	"sync"
	"time"

	"ringway/internal/wire"
)

// Receipt says that a queue has a message.
type Receipt struct {
	// Sequence is the number of the message. A scheduled one gets another when it is due.
	Sequence uint64
	// Level says which failures the message survives.
	Level Level
	// Duplicate is true if the queue had the message already: by its [DedupID] or its [JobID], or
	// because the client has repeated the put after a lost reply.
	Duplicate bool
	// Scheduled is true if this put has stored the message for later.
	Scheduled bool

	// repeated is true if a duplicate may be the first attempt of the same put.
	repeated bool
}

// AssignedID returns the id that a queue with [QueueTrack] has given a job without a [JobID].
func (r Receipt) AssignedID() string { return "@" + strconv.FormatUint(r.Sequence, 10) }

// Put adds a message to the queue, and returns when the server has it.
//
// Concurrent puts to a queue travel together, and each has its own result. A payload over 64 KiB is
// sent in chunks. If the connection ends before the reply, the put is repeated and stored once if
// it has a [DedupID], or if the queue has [QueueDedup]. Otherwise it fails with
// [ErrOutcomeUnknown].
//
// If the context ends while a queue with [FullHold] holds the put, it is withdrawn. The error still
// matches [ErrOutcomeUnknown], since the queue may have had room in that moment.
func (q *Queue) Put(ctx context.Context, payload []byte, options ...PutOption) (Receipt, error) {
	m := NewMessage(payload, options...)
	return q.put(ctx, &m)
}

func (q *Queue) put(ctx context.Context, m *Message) (Receipt, error) {
	if len(m.Payload) <= payloadBytesMax {
		return q.gather(ctx, m)
	}
	receipts, err := q.PutBatch(ctx, []Message{*m})
	if err != nil {
		return Receipt{}, err
	}
	return receipts[0], nil
}

// buffers has the memory of encoded batches.
var buffers = sync.Pool{New: func() any { return new(wire.Body) }}

// PutBatch adds messages in their order: all of them, or none. It returns a receipt for each.
// A batch has up to 1 MiB, not counting payloads over 64 KiB, or the error is [ErrTooLarge].
func (q *Queue) PutBatch(ctx context.Context, messages []Message) (receipts []Receipt, err error) {
	if len(messages) == 0 {
		return nil, nil
	}
	buffer := buffers.Get().(*wire.Body)
	defer buffers.Put(buffer)
	// A restart can lose an upload that no message names yet.
	for range uploadsMax {
		batch := records{bytes: (*buffer)[:0]}
		if err := q.encode(ctx, &batch, messages); err != nil {
			return nil, err
		}
		*buffer = batch.bytes
		if receipts, err = q.store(ctx, &batch); !refusedWith(err, ErrNoSuchBlob) {
			break
		}
	}
	return receipts, blameMessage(err, messages)
}

// PutFrom adds a message whose payload is the next length bytes of a reader. It needs 1 MiB of
// memory whatever the length is. The server accepts 16 MiB unless it was started with more.
//
// If the context ends while the reader blocks, PutFrom returns, and that one read continues in the
// background until the reader is closed or has bytes.
func (q *Queue) PutFrom(
	ctx context.Context, payload io.Reader, length int64, options ...PutOption,
) (Receipt, error) {
	m := NewMessage(nil, options...)
	if err := m.check(); err != nil {
		return Receipt{}, err
	}
	if length < 0 {
		return Receipt{}, refusal(ErrInvalidOption, "the length of a payload cannot be negative")
	}
	if length <= payloadBytesMax {
		m.Payload = make([]byte, length)
		if err := q.client.readPayload(ctx, payload, m.Payload); err != nil {
			return Receipt{}, err
		}
		return q.gather(ctx, &m)
	}
	var batch records
	long, err := q.upload(ctx, payload, length)
	if err == nil {
		err = batch.add(q.client.held.nameIn(ctx, &m), long)
	}
	if err != nil {
		return Receipt{}, err
	}
	receipts, err := q.store(ctx, &batch)
	if err != nil {
		return Receipt{}, err
	}
	return receipts[0], nil
}

// encode appends messages to a batch, and uploads their long payloads.
func (q *Queue) encode(ctx context.Context, batch *records, messages []Message) (err error) {
	for i := range messages {
		m, long := q.client.held.nameIn(ctx, &messages[i]), blob{}
		if len(m.Payload) > payloadBytesMax && m.check() == nil {
			for range uploadsMax {
				long, err = q.upload(ctx, bytes.NewReader(m.Payload), int64(len(m.Payload)))
				if !refusedWith(err, ErrNoSuchBlob, ErrNoSuchQueue) {
					break
				}
			}
			if err != nil {
				return aboutMessage(err, i, messages)
			}
		}
		if err := batch.add(m, long); err != nil {
			return aboutMessage(err, i, messages)
		}
	}
	return nil
}

// source has the records of a put.
type source interface {
	// expose returns the records that are about to be sent. They may be none. If one of
	// several callers leaves afterwards, onLeave is called unless it is nil.
	expose(onLeave func()) *records
	// conceal says that the server has not stored them.
	conceal()
}

func (r *records) expose(func()) *records { return r }
func (r *records) conceal()               {}

// store sends a put, and repeats it as long as that cannot store its messages twice.
func (q *Queue) store(ctx context.Context, from source) ([]Receipt, error) {
	return with(ctx, q, func(found *foundQueue) ([]Receipt, error) {
		q.refresh(found)
		p := putting{found: found, from: from, part: q.turn.Add(1) % found.Parts}
		receipts, err := p.run(ctx, q)
		// Messages that a vanished queue may have stored are gone with it.
		if err != nil && !p.doubted.IsZero() && !refusedWith(err, ErrNoSuchQueue) {
			return nil, outcomeUnknown(err)
		}
		if err != nil {
			from.conceal()
		}
		return receipts, err
	})
}

// putting is the state of one put.
type putting struct {
	found *foundQueue
	from  source
	part  uint64
	batch *records
	// fields stand in front of the records.
	fields wire.Body
	// repeatable is true if the queue recognizes a repeat.
	repeatable bool
	// doubted is when an attempt was sent that may have been stored. The put stays as it is then.
	doubted time.Time
	// flight has to be left, unless it is nil.
	flight *flight
}

func (p *putting) run(ctx context.Context, q *Queue) ([]Receipt, error) {
	for retry := q.client.newRetry(); ; {
		v, err := retry.view(ctx)
		if err != nil {
			return nil, err
		}
		conn, err := p.route(ctx, q, v)
		if err != nil {
			return nil, err
		}
		receipts, err := p.attempt(ctx, q.client, conn)
		if p.flight != nil {
			p.flight.leave()
			p.flight = nil
		}
		if err == nil {
			return receipts, nil
		}
		if err == errWithdrawn {
			if p.doubted.IsZero() {
				p.from.conceal()
			}
			continue
		}
		if lost := asLost(err); lost != nil && !p.doubted.IsZero() && !p.repeatable {
			return nil, lost.cause
		}
		// Very many later batches can overtake one, which then needs new numbers.
		overtaken := p.doubted.IsZero() && refusedWith(err, ErrOutOfWindow)
		if !isTransient(err) && !overtaken {
			return nil, err
		}
		if p.doubted.IsZero() {
			p.from.conceal()
		}
		if err := retry.pause(ctx, err); err != nil {
			return nil, err
		}
	}
}

// route returns the connection for an attempt. A spread queue has no order to keep, and held puts
// have a connection of their own.
func (p *putting) route(ctx context.Context, q *Queue, v *view) (_ *conn, err error) {
	partition := wire.PartitionOf(p.found.id) + p.part
	if p.found.Parts > 1 || p.found.holding != nil {
		return q.client.route(v, partition), nil
	}
	if p.flight, err = q.lane.enter(ctx, q.client, v, partition); err != nil {
		return nil, err
	}
	return p.flight.conn, nil
}

// attempt sends the put once.
func (p *putting) attempt(ctx context.Context, c *Client, conn *conn) ([]Receipt, error) {
	holding, intact := p.found.holding, ctx
	var onLeave func()
	if holding != nil {
		if err := acquire(ctx, holding.turns); err != nil {
			return nil, err
		}
		defer func() { <-holding.turns }()
		intact, onLeave = context.WithCancel(ctx)
		defer onLeave()
	}
	if p.doubted.IsZero() {
		if p.prepare(onLeave); p.batch.count == 0 {
			return nil, nil
		}
	} else if time.Since(p.doubted) >= p.found.remembers() {
		return nil, refusal(ErrOutOfWindow, "the queue has forgotten the put: raise its dedup")
	}
	sent := time.Now()
	r := request{kind: wire.Put, class: classPut, body: p.fields, tail: p.batch.bytes}
	var body []byte
	var err error
	if p.flight != nil {
		r.ended, p.flight = p.flight.leave, nil
	}
	if holding == nil {
		body, err = conn.roundTrip(ctx, &r)
	} else {
		r.class, r.partition = classHeld, wire.PartitionOf(p.found.id)+p.part
		held := heldPut{client: c, line: &holding.lines[p.part], queueID: p.found.id, shared: conn}
		body, err = held.roundTrip(ctx, intact, &r)
	}
	if err == nil {
		return parseReceipts(body, p.batch.count, !p.doubted.IsZero())
	}
	if lost := asLost(err); lost != nil && lost.sent && p.doubted.IsZero() {
		p.doubted = sent
	}
	return nil, err
}

func (p *putting) prepare(onLeave func()) {
	p.batch = p.from.expose(onLeave)
	count := uint64(p.batch.count)
	p.fields = wire.NewBody(p.found.id).U32(uint32(count))
	if p.found.numbers(p.batch.traits) {
		producer := p.found.producers[p.part]
		p.fields = p.fields.U32(1).U64(producer.id).U64(producer.next.Add(count) - count)
		p.repeatable = true
	} else {
		p.fields, p.repeatable = p.fields.U32(0), !p.batch.anonymous
	}
}

// remembers returns for how long the queue recognizes a repeat.
func (found *foundQueue) remembers() time.Duration {
	return cmp.Or(time.Duration(found.DedupMS)*time.Millisecond, dedupIDsTime)
}

// numbers returns true if the client gives such messages the numbers of a producer.
func (found *foundQueue) numbers(its traits) bool {
	return found.DedupMS > 0 && !found.choosesPart(its)
}

// choosesPart returns true if attributes choose the part of a message. The id of a producer would
// choose another one.
func (found *foundQueue) choosesPart(its traits) bool {
	if !found.OrderPerKey {
		its &^= hasKey
	}
	return found.Parts > 1 && its != 0
}

func parseReceipts(body []byte, count int, repeated bool) ([]Receipt, error) {
	stored, err := wire.ParseStored(body, count)
	if err != nil {
		return nil, outcomeUnknown(err)
	}
	receipts := make([]Receipt, count)
	rest := receipts
	for _, run := range stored.Runs {
		duplicate := run.Value == wire.OutcomeDuplicate
		scheduled := run.Value == wire.OutcomeScheduled
		receipt := Receipt{0, Level(stored.Level), duplicate, scheduled, duplicate && repeated}
		for i := range rest[:run.Count] {
			receipt.Sequence = run.First + uint64(i)
			rest[i] = receipt
		}
		rest = rest[run.Count:]
	}
	return receipts, nil
}
