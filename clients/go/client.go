package ringway

import (
	"context"
	"sync"
	"sync/atomic"

	"ringway/internal/wire"
)

// Client is the connection of a program to a server or a cluster. It is safe for concurrent use.
type Client struct {
	config *config
	// ctx ends with Close, which then waits for all goroutines that spawn has started.
	ctx        context.Context
	cancel     context.CancelFunc
	goroutines sync.WaitGroup
	closeOnce  sync.Once
	replies    atomic.Pointer[replyQueue]
	// view is nil while the client is not connected. It changes only under mu.
	view atomic.Pointer[view]
	// checkConnection wakes [Client.stayConnected].
	checkConnection chan struct{}
	held            heldJobs

	mu sync.Mutex
	// conns has all connections that run, also those of earlier views and of subscriptions.
	conns      map[*conn]*watched
	connecting *connecting
	// failure is the error of the latest attempt to connect.
	failure error
	// known is the greeting of the latest view.
	known *wire.Greeting
	// learned has the hosts of the cluster, the latest first.
	learned []string
	views   uint64
	queues  map[string]*Queue
	// returning has a channel for each clean-up in progress.
	returning map[chan struct{}]struct{}
}

// Connect returns a client that has greeted its server. It fails if the first attempt does; later
// the client connects again by itself. The context applies only to this call.
//
// The address is HOST:PORT, HOST for port 7311, or :PORT for localhost. Several hosts of one
// cluster are separated by commas. "ringways://" in front selects TLS, and "ringways://TOKEN@" also
// gives the token.
func Connect(ctx context.Context, address string, options ...Option) (*Client, error) {
	c, err := New(address, options...)
	if err != nil {
		return nil, err
	}
	if _, err := c.currentView(ctx); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// New is like [Connect], but connects at the first request. So a program can start before its
// server does.
func New(address string, options ...Option) (*Client, error) {
	config, err := newConfig(address, options)
	if err != nil {
		return nil, err
	}
	c := &Client{
		config:    config,
		conns:     map[*conn]*watched{},
		queues:    map[string]*Queue{},
		returning: map[chan struct{}]struct{}{},
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.checkConnection = make(chan struct{}, 1)
	c.spawn(c.watch)
	c.spawn(c.stayConnected)
	return c, nil
}

// Close ends all connections and waits for the goroutines of the client. Requests in progress fail
// with [ErrClosed]. Let each [Queue.Work] return first, or its running jobs are cancelled and run
// again. The error is always nil.
func (c *Client) Close() error {
	c.closeOnce.Do(func() {
		c.awaitReturns()
		c.mu.Lock()
		c.cancel()
		c.view.Store(nil)
		for conn := range c.conns {
			conn.close(ErrClosed)
		}
		c.mu.Unlock()
		c.goroutines.Wait()
	})
	return nil
}

// Ping waits for a sign of life from the server.
func (c *Client) Ping(ctx context.Context) error {
	_, err := c.do(ctx, &request{kind: wire.Ping})
	return err
}

// spawn runs a function in a goroutine, unless the client is closed.
func (c *Client) spawn(run func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.spawnLocked(run)
}

func (c *Client) spawnLocked(run func()) bool {
	if c.ctx.Err() != nil {
		return false
	}
	c.goroutines.Add(1)
	go func() {
		defer c.goroutines.Done()
		run()
	}()
	return true
}

// giveBack returns the messages of a cancelled take to their queue, in the background.
func (c *Client) giveBack(d *Delivery) {
	c.cleanUp(func() {
		if _, err := d.release(c.ctx, 0, len(d.Messages)); err != nil {
			c.config.logger.Warn("ringway: messages of a cancelled take stay leased",
				"queue", d.queue.name, "error", err)
		}
	})
}

// cleanUp undoes the effect of an abandoned request in the background. Close gives it some time.
func (c *Client) cleanUp(undo func()) {
	done := make(chan struct{})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.returning[done] = struct{}{}
	c.spawnLocked(func() {
		undo()
		c.mu.Lock()
		delete(c.returning, done)
		c.mu.Unlock()
		close(done)
	})
}

// awaitReturns waits for the clean-ups. The reply to a ping follows the deliveries that are on
// their way to cancelled takes.
func (c *Client) awaitReturns() {
	ctx, cancel := context.WithTimeout(c.ctx, closeTimeout)
	defer cancel()
	for conn := range c.connections() {
		if conn.isBusy() {
			conn.roundTrip(ctx, &request{kind: wire.Ping}) // after an error no delivery follows
		}
	}
	c.mu.Lock()
	var returning []chan struct{}
	for done := range c.returning {
		returning = append(returning, done)
	}
	c.mu.Unlock()
	for _, done := range returning {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}
