package ringway

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync/atomic"
	"time"

	"ringway/internal/wire"
)

var errReplaced = errors.New("the connection was replaced")

// view is the server as one greeting has shown it, with the connections that requests share. When
// one of these ends in a cluster, the shards may have moved, so the whole view is replaced. The
// view of a single server lasts as long as its first connection answers.
type view struct {
	// number counts the views of the client. An id can only vanish in a restart between two views.
	number uint64
	entry  *conn
	links  []link
	at     time.Time
	// restored is closed when the client has restored its declarations as far as it can.
	restored chan struct{}
	// followsRestart is set when the server turns out to have lost its queues.
	followsRestart atomic.Bool
}

// connecting is an attempt to get a view, which all requests wait for together.
type connecting struct {
	followsFailure bool

	done chan struct{}
	view *view
	err  error
}

// currentView returns the view, after at most one attempt to connect.
func (c *Client) currentView(ctx context.Context) (*view, error) {
	if v := c.view.Load(); v != nil && !isClosed(v.entry.closed) {
		return v, nil
	}
	c.mu.Lock()
	if v := c.view.Load(); v != nil && !isClosed(v.entry.closed) {
		c.mu.Unlock()
		return v, nil
	}
	if c.connecting == nil {
		attempt, known := &connecting{done: make(chan struct{})}, c.known
		attempt.followsFailure = c.failure != nil
		if !c.spawnLocked(func() { c.connect(attempt, known) }) {
			c.mu.Unlock()
			return nil, ErrClosed
		}
		c.connecting = attempt
	}
	attempt := c.connecting
	c.mu.Unlock()
	select {
	case <-attempt.done:
		return attempt.view, attempt.err
	case <-ctx.Done():
		return nil, c.contextError(ctx)
	}
}

// contextError returns the error of a context that has ended. If the client has no connection, the
// error also says why.
func (c *Client) contextError(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.view.Load() != nil || c.ctx.Err() != nil {
		return ctx.Err()
	}
	cause := c.failure
	if cause == nil {
		cause = c.connectError(errors.New("no answer has arrived yet"))
	}
	return fmt.Errorf("%w: %w", ctx.Err(), cause)
}

func (c *Client) connect(attempt *connecting, known *wire.Greeting) {
	if attempt.followsFailure {
		sleep(c.ctx, connectPause) // many requests that wait must not cause more attempts than one
	}
	entry, err := c.chooseHost(known)
	c.mu.Lock()
	if err == nil {
		c.views++
		g, v := entry.greeting, newView(c.views, entry)
		if c.adoptLocked(entry, v) {
			c.known, attempt.view = g, v
			c.view.Store(v)
			c.spawnLocked(func() { c.restoreAll(v) })
			if c.noteHostsLocked(g); g.Cluster != 0 {
				c.spawnLocked(func() { c.learnHosts(v) })
			}
		}
	}
	if c.ctx.Err() != nil {
		attempt.view, attempt.err = nil, ErrClosed
	} else if err != nil {
		attempt.err = c.connectError(err)
	}
	c.connecting, c.failure = nil, attempt.err
	c.mu.Unlock()
	close(attempt.done)
	if attempt.err != nil || known == nil {
		return
	}
	c.config.logger.Info("ringway: connected again", "address", entry.address)
	before, now := known.Dataset(), entry.greeting.Dataset()
	if before != now {
		c.config.logger.Warn("ringway: another server answers, or the server has restarted "+
			"without its data", "address", entry.address)
	}
}

// adoptLocked runs a connection of a view, or of a subscription if v is nil. It closes the
// connection if the client is closed.
func (c *Client) adoptLocked(conn *conn, v *view) bool {
	adopted := c.spawnLocked(func() {
		conn.run()
		c.mu.Lock()
		if next := c.conns[conn].spare; next != nil && next.conn != nil {
			next.conn.endsWhenIdle.Store(true)
		}
		delete(c.conns, conn)
		c.mu.Unlock()
		if v != nil && c.survivesEndOf(v, conn) {
			c.forgetFurther(v, conn)
			return
		}
		c.mu.Lock()
		wasCurrent := v != nil && conn.err != errReplaced && c.view.CompareAndSwap(v, nil)
		c.mu.Unlock()
		if wasCurrent {
			signal(c.checkConnection)
			c.config.logger.Info("ringway: the connection has ended",
				"address", conn.address, "error", conn.err)
		}
	})
	if !adopted {
		conn.close(ErrClosed)
		return false
	}
	c.conns[conn] = &watched{view: v}
	return true
}

// dropView makes the next request connect again, unless v has been replaced already.
func (c *Client) dropView(v *view) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.view.CompareAndSwap(v, nil)
	signal(c.checkConnection)
}

func (c *Client) connections() map[*conn]*watched {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.conns)
}

// sleep waits for a time, or returns the error of the context.
func sleep(ctx context.Context, pause time.Duration) error {
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
