package ringway

import (
	"context"
	"errors"
	"time"
)

// errNoSlot says that a request was not sent, and should try the spare connection.
var errNoSlot = errors.New("the connection has too many requests that wait")

// spare is a further connection to the same address. The requests that wait in the server could
// otherwise block those for other queues.
type spare struct {
	// conn is nil after a failure. It is valid when dialed is closed.
	conn   *conn
	dialed chan struct{}
}

// roundTrip is like [conn.roundTrip]. A request that may wait in the server uses the first of the
// connection and its spares that has a slot, or else waits for a slot of the last one.
func (c *Client) roundTrip(ctx context.Context, conn *conn, r *request) ([]byte, error) {
	if !r.class.waits() {
		return conn.roundTrip(ctx, r)
	}
	impatient := *r
	impatient.impatient = true
	for range sparesMax {
		body, err := conn.roundTrip(ctx, &impatient)
		if !errors.Is(err, errNoSlot) {
			return body, err
		}
		next := c.spareOf(conn)
		select {
		case <-next.dialed:
		case <-ctx.Done():
			return nil, &lostError{cause: ctx.Err()}
		}
		if next.conn == nil {
			break
		}
		conn = next.conn
	}
	return conn.roundTrip(ctx, r)
}

// spareOf returns the spare of a connection, and dials it if necessary. It belongs to the same
// view, and ends with that.
func (c *Client) spareOf(full *conn) *spare {
	c.mu.Lock()
	defer c.mu.Unlock()
	state := c.conns[full]
	if state != nil && state.spare != nil {
		return state.spare
	}
	s := &spare{dialed: make(chan struct{})}
	if state == nil || !c.spawnLocked(func() { c.dialSpare(full, state, s) }) {
		close(s.dialed)
		return s
	}
	state.spare = s
	return s
}

func (c *Client) dialSpare(full *conn, state *watched, s *spare) {
	to := target{shard: full.greeting.Shard}
	conn, err := c.dialFurther(c.ctx, full.greeting, full.address, to)
	c.mu.Lock()
	if err == nil && c.adoptLocked(conn, state.view) {
		s.conn = conn
	}
	c.mu.Unlock()
	close(s.dialed)
	if err != nil {
		c.config.logger.Debug("ringway: requests wait, since a connection has failed", "error", err)
		sleep(c.ctx, failurePause)
		c.mu.Lock()
		defer c.mu.Unlock()
		state.spare = nil
	}
}

// withinDeadline shortens a wait in the server, so that it does not outlast its caller.
func withinDeadline(ctx context.Context, wait time.Duration) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(wait, max(time.Until(deadline), time.Millisecond))
	}
	return wait
}
