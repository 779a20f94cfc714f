package ringway

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"ringway/internal/wire"
)

// errWithdrawn says that a put had no effect, and has to be sent again for its remaining callers.
var errWithdrawn = errors.New("the put was withdrawn")

// holding has the puts to a queue with [FullHold]. Each part of the queue has a connection of its
// own, which is ended when a caller leaves. The puts of the other callers are then sent again.
type holding struct {
	// turns has a slot for each put in flight.
	turns chan struct{}
	lines []heldLine
}

// heldLine is the way to one part of the queue.
type heldLine struct {
	// lock has one slot. It is needed to send and to withdraw, and protects conn.
	lock chan struct{}
	conn *heldConn
}

type heldConn struct {
	*conn
	// beside is the connection that other requests used when this one was opened.
	beside *conn
	// awaited counts the puts for which a caller waits.
	awaited atomic.Int64
	// dropped is true if the unanswered puts had no effect. It needs the lock of the line.
	dropped bool
}

func newHolding(parts uint64) *holding {
	h := &holding{make(chan struct{}, heldPutsMax), make([]heldLine, parts)}
	for i := range h.lines {
		h.lines[i].lock = make(chan struct{}, 1)
	}
	return h
}

// acquire takes a slot of a channel.
func acquire(ctx context.Context, slots chan<- struct{}) error {
	select {
	case slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return &lostError{cause: ctx.Err()}
	}
}

// heldPut is one attempt of a put on a line.
type heldPut struct {
	client  *Client
	line    *heldLine
	queueID uint64
	// shared is the connection that other requests use for this part.
	shared *conn

	conn     *heldConn
	replies  chan reply
	answered atomic.Bool
}

// roundTrip is like [conn.roundTrip]. The context intact ends with ctx, and also when any caller of
// a gathered put leaves.
func (p *heldPut) roundTrip(ctx, intact context.Context, r *request) ([]byte, error) {
	if err := p.send(intact, r); err != nil {
		if ctx.Err() == nil && intact.Err() != nil {
			return nil, errWithdrawn
		}
		return nil, err
	}
	answer, answered := p.await(intact)
	if !answered && ctx.Err() == nil {
		p.client.cleanUp(p.withdraw)
		answer, answered = p.await(ctx)
	}
	if p.conn.awaited.Add(-1); !answered {
		p.client.cleanUp(p.withdraw)
		return nil, &lostError{ctx.Err(), true}
	}
	if asLost(answer.err) != nil && acquire(ctx, p.line.lock) == nil {
		defer func() { <-p.line.lock }()
		if p.conn.dropped {
			return nil, errWithdrawn
		}
	}
	return answer.body, answer.err
}

func (p *heldPut) await(ctx context.Context) (answer reply, answered bool) {
	select {
	case answer = <-p.replies:
		return answer, true
	case <-ctx.Done():
		return reply{}, false
	}
}

func (p *heldPut) send(ctx context.Context, r *request) error {
	line := p.line
	if err := acquire(ctx, line.lock); err != nil {
		return err
	}
	defer func() { <-line.lock }()
	if old := line.conn; old != nil && old.beside != p.shared && old.address != p.shared.address {
		old.closeIfIdle(errReplaced) // a shortcut has become ready
	}
	if line.conn == nil || isClosed(line.conn.closed) {
		own, err := p.client.dialOwn(ctx, r.partition, false)
		if err != nil {
			return &lostError{cause: err}
		}
		own.endsWhenIdle.Store(true)
		line.conn = &heldConn{conn: own, beside: p.shared}
	}
	// Waiting for a slot would keep the lock from the withdrawal that frees one.
	p.conn, p.replies, r.impatient = line.conn, make(chan reply, 1), true
	err := p.conn.send(ctx, r, func(answer reply) {
		p.answered.Store(true)
		p.replies <- answer
	})
	if err == nil {
		p.conn.awaited.Add(1)
	}
	return err
}

// withdraw ends the connection if the put is held, and finds out whether that has dropped all of
// its unanswered puts. Otherwise their outcome is unknown, as after any lost connection.
func (p *heldPut) withdraw() {
	ctx, conn := p.client.ctx, p.conn
	if acquire(ctx, p.line.lock) != nil {
		return
	}
	defer func() { <-p.line.lock }()
	// The reply to this request follows those to all puts that are not held.
	describe := &request{kind: wire.Describe, body: wire.NewBody(p.queueID)}
	if !p.answered.Load() {
		conn.roundTrip(ctx, describe) // an error also answers the put
	}
	if p.answered.Load() {
		return
	}
	if _, can := conn.socket.(halfCloser); !can {
		if conn.awaited.Load() == 0 {
			conn.close(errWithdrawn)
		}
		return
	}
	// The last reply shows that no proxy has closed both directions at once.
	began := time.Now()
	describe.last = true
	_, err := conn.roundTrip(ctx, describe)
	select {
	case <-conn.closed:
	case <-time.After(closeTimeout):
		conn.close(errWithdrawn)
	}
	if err != nil || time.Since(began) >= lastRepliesTime {
		return
	}
	// A server that has crashed may have stored a put without answering it.
	_, err = p.shared.roundTrip(ctx, &request{kind: wire.Ping})
	conn.dropped = err == nil
}
