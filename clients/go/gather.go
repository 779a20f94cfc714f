package ringway

import (
	"context"
	"runtime"
	"slices"
	"sync"

	"ringway/internal/wire"
)

// gatherer joins the concurrent puts of a queue. No put waits for a timer: a batch has the messages
// that have arrived when a sender is free. Each message belongs to a caller that waits, so their
// number bounds the memory.
type gatherer struct {
	mu sync.Mutex
	// waiting has the batches that no sender has taken, oldest first.
	waiting []*gathered
	senders int
	// lastCount is the size of the latest batch, which the next one has room for.
	lastCount int
}

// gathered is a batch of single puts.
type gathered struct {
	gatherer *gatherer
	kind     batchKind
	// ctx ends when all callers have left.
	ctx    context.Context
	cancel context.CancelFunc
	// buffer is the entry of [buffers] that has given the records their memory.
	buffer *wire.Body

	// These fields need the lock of the gatherer until done is closed.
	all     records
	members []member
	callers int
	// exposed is true while the server may have the batch.
	exposed bool
	// onLeave is called when a caller leaves an exposed batch, unless it is nil.
	onLeave func()

	done     chan struct{}
	receipts []Receipt
	err      error
}

// member is a message of a gathered batch.
type member struct {
	// start and end enclose its record.
	start, end int32
	// place is its index in the put that was sent, or -1 if it was left out.
	place  int32
	traits traits
	left   bool
}

// batchKind separates messages that would keep each other from being repeated.
type batchKind struct{ choosesPart, isKnownByID bool }

// gather puts a message together with those of other callers.
func (q *Queue) gather(ctx context.Context, m *Message) (Receipt, error) {
	m = q.client.held.nameIn(ctx, m)
	if err := m.check(); err != nil {
		return Receipt{}, err
	}
	found, err := q.find(ctx, nil)
	if err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return Receipt{}, err
	}
	kind := batchKind{found.choosesPart(m.traits), !found.numbers(m.traits) && m.traits.isKnown()}
	b, index, needsSender := q.gatherer.join(q.client.ctx, kind, m)
	if needsSender && !q.client.spawn(q.sendGathered) {
		q.sendGathered() // fails all batches, since the client is closed
	}
	if cancelled := ctx.Done(); cancelled == nil {
		<-b.done
	} else {
		select {
		case <-b.done:
		case <-cancelled:
			if !isClosed(b.done) {
				return Receipt{}, b.leave(index, q.client.contextError(ctx))
			}
		}
	}
	if b.err == nil {
		return b.receipts[b.members[index].place], nil
	}
	if len(b.members) == 1 || !mayBlameNeighbour(b.err) {
		return Receipt{}, b.err
	}
	var alone records
	alone.addMember(b, b.members[index])
	receipts, err := q.store(ctx, &alone)
	if err != nil {
		return Receipt{}, err
	}
	return receipts[0], nil
}

// mayBlameNeighbour returns true if a message of a refused batch could be stored by itself.
func mayBlameNeighbour(err error) bool {
	_, refused := err.(*RefusedError)
	return refused && !refusedWith(err, ErrNoSuchQueue, ErrPaused)
}

// join adds a message to a waiting batch. It returns true if the caller has to start a sender.
func (g *gatherer) join(ctx context.Context, kind batchKind, m *Message) (*gathered, int, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	var b *gathered
	for _, candidate := range slices.Backward(g.waiting) {
		if candidate.kind == kind {
			b = candidate
			break
		}
	}
	needsSender := false
	if b == nil || b.all.count >= gatherMessagesMax || len(b.all.bytes) >= gatherBytesMax {
		b = &gathered{gatherer: g, kind: kind, done: make(chan struct{})}
		b.ctx, b.cancel = context.WithCancel(ctx)
		b.buffer = buffers.Get().(*wire.Body)
		b.all.bytes, b.members = (*b.buffer)[:0], make([]member, 0, g.lastCount+g.lastCount/2)
		g.waiting = append(g.waiting, b)
		if needsSender = g.senders < gatherSendersMax; needsSender {
			g.senders++
		}
	}
	start := len(b.all.bytes)
	b.all.bytes = b.all.bytes.Record(m.attributes, m.Payload)
	b.all.note(m.traits)
	index := len(b.members)
	b.members = append(b.members,
		member{int32(start), int32(len(b.all.bytes)), int32(index), m.traits, false})
	b.callers++
	return b, index, needsSender
}

// sendGathered sends batches until none waits.
func (q *Queue) sendGathered() {
	for {
		runtime.Gosched() // callers that are ready to run join the batch first
		b := q.gatherer.next()
		if b == nil {
			return
		}
		b.receipts, b.err = q.store(b.ctx, b)
		if b.err != nil && q.client.ctx.Err() != nil {
			if b.err = ErrClosed; b.isExposed() {
				b.err = outcomeUnknown(ErrClosed)
			}
		}
		if b.err == nil { // otherwise the callers may send their records again
			*b.buffer = b.all.bytes
			buffers.Put(b.buffer)
		}
		b.cancel()
		close(b.done)
	}
}

// next takes the oldest batch. If there is none, the sender has to end.
func (g *gatherer) next() *gathered {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.waiting) == 0 {
		g.senders--
		return nil
	}
	b := g.waiting[0]
	g.waiting = slices.Delete(g.waiting, 0, 1)
	g.lastCount = b.all.count
	return b
}

// leave withdraws a message as far as possible, and returns the error for its caller.
func (b *gathered) leave(index int, cause error) error {
	g := b.gatherer
	g.mu.Lock()
	defer g.mu.Unlock()
	b.members[index].left = true
	if b.callers--; b.callers == 0 {
		b.cancel()
		g.waiting = slices.DeleteFunc(g.waiting, func(it *gathered) bool { return it == b })
	}
	if b.exposed {
		if b.onLeave != nil {
			b.onLeave()
		}
		return outcomeUnknown(cause)
	}
	return cause
}

func (b *gathered) expose(onLeave func()) *records {
	b.gatherer.mu.Lock()
	defer b.gatherer.mu.Unlock()
	b.exposed, b.onLeave = true, onLeave
	if b.callers == len(b.members) {
		return &b.all
	}
	rest := &records{}
	for i, it := range b.members {
		b.members[i].place = -1
		if !it.left {
			b.members[i].place = int32(rest.count)
			rest.addMember(b, it)
		}
	}
	return rest
}

func (b *gathered) conceal() {
	b.gatherer.mu.Lock()
	defer b.gatherer.mu.Unlock()
	b.exposed = false
}

func (b *gathered) isExposed() bool {
	b.gatherer.mu.Lock()
	defer b.gatherer.mu.Unlock()
	return b.exposed
}

func (r *records) addMember(b *gathered, it member) {
	r.bytes = append(r.bytes, b.all.bytes[it.start:it.end]...)
	r.note(it.traits)
}
