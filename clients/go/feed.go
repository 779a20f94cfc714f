package ringway

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"ringway/internal/wire"
)

// feed is a subscription of the protocol. It ends with its connection, and the server then knows
// which consumer has gone.
type feed struct {
	queue *Queue
	conn  *conn
	// share is nil if the feed has the connection to itself.
	share     *share
	request   uint32
	closing   sync.Once
	queueID   uint64
	confirmed chan struct{}
	// arrived is signalled after each delivery, and at the end.
	arrived chan struct{}

	mu sync.Mutex
	id uint64
	// inbox has the deliveries that the consumer has not fetched. Invariant: all but the last one
	// have at most capacity messages together.
	inbox              []*Delivery
	messages, capacity int
	err                error
	// isOver is true if the server has no subscription for the feed any more.
	isOver bool
	// alive is when the last request was sent that is known to have reached the server in time.
	alive time.Time
}

// feedSettings are the fields of a subscribe.
type feedSettings struct {
	group string
	lease time.Duration
	// credit is the first credit, and creditMax the highest later one.
	credit, creditMax int
	isPool            bool
}

// openFeed makes one attempt to subscribe.
func (q *Queue) openFeed(ctx context.Context, s feedSettings) (*feed, error) {
	return inGroup(ctx, q, s.group, func(found *foundQueue, group uint32) (*feed, error) {
		if q != q.client.replyQueue().queue.Load() {
			if err := q.client.awaitGrace(ctx); err != nil {
				return nil, err
			}
		}
		if s.isPool {
			f, err := q.openSharedFeed(ctx, found.id, group, s)
			if !errors.Is(err, errUnshared) && !refusedWith(err, ErrTooManyWaits) {
				return f, err
			}
		}
		conn, err := q.client.dialOwn(ctx, wire.PartitionOf(found.id), true)
		if err != nil {
			return nil, &lostError{cause: err}
		}
		return (&feed{queue: q, conn: conn, queueID: found.id}).subscribe(ctx, group, s)
	})
}

func (q *Queue) openSharedFeed(
	ctx context.Context, id uint64, group uint32, s feedSettings,
) (*feed, error) {
	share, err := q.client.joinShare(ctx, id)
	if err != nil {
		return nil, &lostError{cause: err}
	}
	return (&feed{queue: q, conn: share.conn, share: share, queueID: id}).subscribe(ctx, group, s)
}

// subscribe returns the feed, or closes it.
func (f *feed) subscribe(ctx context.Context, group uint32, s feedSettings) (*feed, error) {
	f.capacity, f.confirmed, f.arrived = s.creditMax, make(chan struct{}), make(chan struct{}, 1)
	fields := wire.NewBody(f.queueID).U32(group).U32(uint32(s.credit)).U32(f.creditBytes()).
		U32(0).U32(millis32(s.lease)).Zeros(12)
	f.alive = time.Now()
	var err error
	f.request, err = f.conn.enqueue(ctx, &request{kind: wire.Subscribe, body: fields}, f.receive)
	if err != nil {
		f.isOver = true
	} else {
		f.conn.flush()
		select {
		case <-f.confirmed:
			err = f.refusal()
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	if err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

func (f *feed) creditBytes() uint32 { return min(f.conn.greeting.WaitBytesMax, creditBytesMax) }

// receive handles each frame of the subscription.
func (f *feed) receive(frame reply) {
	f.mu.Lock()
	defer f.mu.Unlock()
	defer signal(f.arrived)
	if !isClosed(f.confirmed) {
		defer close(f.confirmed)
	}
	f.isOver = f.isOver || frame.err != nil
	switch {
	case f.err != nil:
	case frame.err != nil:
		f.err = frame.err
	case frame.kind == wire.Subscribe:
		f.id, f.err = wire.ParseNumber(frame.body)
	default:
		var d *Delivery
		if d, f.err = parseDelivery(f.queue, f.queueID, frame.body); f.err != nil {
			return
		}
		d.pushed = time.Now()
		d.mayBeLost = d.pushed.Sub(f.alive) > frozenAfter
		f.inbox, f.messages = append(f.inbox, d), f.messages+len(d.Messages)
		// The server exceeds the credit only if the leases of the oldest messages have ended.
		for f.messages > f.capacity && len(f.inbox) > 1 {
			f.popLocked()
		}
	}
}

// refusal returns the error of a subscription that has never begun.
func (f *feed) refusal() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.id != 0 {
		return nil
	}
	return f.err
}

// poll returns the oldest delivery. Without one, it returns the error that has ended the feed.
func (f *feed) poll() (*Delivery, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.inbox) == 0 {
		return nil, f.err
	}
	return f.popLocked(), nil
}

func (f *feed) popLocked() *Delivery {
	d := f.inbox[0]
	f.inbox, f.messages = slices.Delete(f.inbox, 0, 1), f.messages-len(d.Messages)
	return d
}

// next waits for a delivery or for the end of the feed.
func (f *feed) next(ctx context.Context) (*Delivery, error) {
	for {
		if d, err := f.poll(); d != nil || err != nil {
			return d, err
		}
		select {
		case <-f.arrived:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// setCredit returns after the last delivery that the earlier credit has allowed.
func (f *feed) setCredit(ctx context.Context, messages int) error {
	fields := f.fields().U32(uint32(messages)).U32(f.creditBytes())
	_, err := f.conn.roundTrip(ctx, &request{kind: wire.Credit, body: fields})
	return err
}

// showLife keeps the server from taking a pool for frozen. It does not wait for the reply.
func (f *feed) showLife(ctx context.Context) {
	sent := time.Now()
	// After an error the feed ends with its connection, or the next call tries again.
	f.conn.send(ctx, &request{kind: wire.Ping, impatient: true}, func(answer reply) {
		f.mu.Lock()
		defer f.mu.Unlock()
		if answer.err == nil {
			f.alive = sent
		}
	})
}

// unsubscribe closes the feed, and returns how many messages have returned to the queue.
func (f *feed) unsubscribe(ctx context.Context) (uint64, error) {
	defer f.close()
	return f.end(ctx)
}

func (f *feed) end(ctx context.Context) (uint64, error) {
	r := &request{kind: wire.Unsubscribe, body: f.fields()}
	returned, err := parseNumber(f.conn.roundTrip(ctx, r))
	if err == nil {
		f.conn.forget(f.request)
		f.receive(reply{err: &lostError{cause: ErrClosed}})
	}
	return returned, err
}

func (f *feed) fields() wire.Body {
	f.mu.Lock()
	defer f.mu.Unlock()
	return wire.NewBody(f.queueID).U64(f.id)
}

func (f *feed) close() {
	if f.share == nil {
		f.conn.close(ErrClosed)
	} else {
		f.closing.Do(f.leave)
	}
}
