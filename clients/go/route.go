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
// one of these ends, the shards may have moved, so the whole view is replaced.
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

// link is the way to the own address of a shard.
type link struct {
	conn atomic.Pointer[conn]
	// avoided is set while the address is dialed, and for a while after a failure.
	avoided atomic.Bool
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
		g := entry.greeting
		v := &view{number: c.views, entry: entry, links: make([]link, len(g.Shards))}
		v.at, v.restored = time.Now(), make(chan struct{})
		if c.adoptLocked(entry, v) {
			// A host of a cluster may only pass the connection on to the shard.
			if g.Cluster == 0 && g.Shard < len(v.links) {
				v.links[g.Shard].conn.Store(entry)
			}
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
	if attempt.err == nil && known != nil {
		c.config.logger.Info("ringway: connected again", "address", entry.address)
	}
}

// adoptLocked runs a connection of a view, or of a subscription if v is nil. It closes the
// connection if the client is closed.
func (c *Client) adoptLocked(conn *conn, v *view) bool {
	adopted := c.spawnLocked(func() {
		conn.run()
		c.mu.Lock()
		delete(c.conns, conn)
		wasCurrent := v != nil && c.view.CompareAndSwap(v, nil)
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

// route returns the connection to the shard of a partition. Until there is one, it returns the
// first connection, which serves every queue. So an address that is out of reach delays no request.
func (c *Client) route(v *view, partition uint64) *conn {
	shard := v.entry.greeting.ShardOf(partition)
	link := &v.links[shard]
	if conn := link.conn.Load(); conn != nil {
		return conn
	}
	if v.entry.greeting.Shards[shard] != "" && !link.avoided.Swap(true) {
		c.spawn(func() {
			conn, err := c.dialShard(c.ctx, v, shard)
			if err != nil {
				c.config.logger.Debug("ringway: a shard is reached through another one",
					"shard", shard, "error", err)
				link.avoided.Store(sleep(c.ctx, shardRetry) != nil)
				return
			}
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.adoptLocked(conn, v) {
				link.conn.Store(conn)
			}
		})
	}
	return v.entry
}

func (c *Client) dialShard(ctx context.Context, v *view, shard int) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, shardTimeout)
	defer cancel()
	g := v.entry.greeting
	conn, err := dial(ctx, c.config, g.Shards[shard])
	if err != nil {
		return nil, err
	}
	// Behind a port mapping, the address can be that of another server.
	if its := conn.greeting; its.Shard != shard || its.Cluster != g.Cluster ||
		len(its.Shards) != len(g.Shards) {
		conn.close(errReplaced)
		return nil, fmt.Errorf("%s is not the address of shard %d", conn.address, shard)
	}
	return conn, nil
}

// dialOwn returns a connection for one subscription or for held puts, which has to be closed.
func (c *Client) dialOwn(ctx context.Context, partition uint64) (own *conn, err error) {
	v, err := c.currentView(ctx)
	if err != nil {
		return nil, err
	}
	shard := v.entry.greeting.ShardOf(partition)
	if v.entry.greeting.Shards[shard] != "" {
		own, _ = c.dialShard(ctx, v, shard) // the first address serves every queue as well
	}
	if own == nil {
		if own, err = dial(ctx, c.config, v.entry.address); err != nil {
			if ctx.Err() == nil && !errors.Is(err, ErrTooManyConnections) {
				c.dropView(v)
			}
			return nil, c.connectError(err)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.adoptLocked(own, nil) {
		return nil, ErrClosed
	}
	return own, nil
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
