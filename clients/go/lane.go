package ringway

import (
	"context"
	"sync"
)

// lane keeps the puts to a queue in order when a better connection to its shard becomes ready.
// Requests on two connections have no order, so the first puts for the new one wait for the replies
// on the old one.
type lane struct {
	mu sync.Mutex
	// latest is nil while no put is under way.
	latest *flight
}

// flight counts the puts of a lane that use one connection. Its last two fields need the lock.
type flight struct {
	lane *lane
	view uint64
	conn *conn

	puts int
	// landed exists if puts wait for another connection, and is closed when puts is 0.
	landed chan struct{}
}

// enter returns the flight for a put, which has to leave it. It does not wait for the connection of
// an earlier view, whose server may be gone.
func (l *lane) enter(ctx context.Context, c *Client, v *view, partition uint64) (*flight, error) {
	for {
		l.mu.Lock()
		conn, f := c.route(v, partition), l.latest
		if f == nil || f.view != v.number {
			f = &flight{lane: l, view: v.number, conn: conn}
		}
		if l.latest == nil || l.latest.view < f.view {
			l.latest = f
		}
		if f.conn == conn {
			f.puts++
			l.mu.Unlock()
			return f, nil
		}
		if f.landed == nil {
			f.landed = make(chan struct{})
		}
		landed := f.landed
		l.mu.Unlock()
		select {
		case <-landed:
		case <-ctx.Done():
			return nil, c.contextError(ctx)
		}
	}
}

func (f *flight) leave() {
	f.lane.mu.Lock()
	defer f.lane.mu.Unlock()
	if f.puts--; f.puts > 0 {
		return
	}
	if f.landed != nil {
		close(f.landed)
	}
	if f.lane.latest == f {
		f.lane.latest = nil
	}
}
