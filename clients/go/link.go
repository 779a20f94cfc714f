package ringway

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"ringway/internal/wire"
)

// target is the shard that a greeting asks for.
type target struct {
	shard int
	// isOptional lets the server keep its room for connections that programs cannot do without.
	isOptional bool
}

// anyShard lets the server choose the shard of a connection.
var anyShard = target{shard: -1}

var errOtherServer = errors.New("another server answers there")

// link is the way to one shard. It is a shortcut, since the first connection serves every queue.
type link struct {
	// conn is nil while no connection reaches the shard. It may pass through another host.
	conn atomic.Pointer[conn]
	// isDirect is true if there is no better connection.
	isDirect atomic.Bool
	// isTrying is set during an attempt to get a better one, and during the pause after it.
	isTrying atomic.Bool
	// hasFailed is set when an attempt at an address from the greeting has failed.
	hasFailed atomic.Bool
	// pause belongs to the goroutine that has set isTrying.
	pause time.Duration
	// share needs the lock of the client.
	share *share
}

func newView(number uint64, entry *conn) *view {
	g := entry.greeting
	v := &view{number: number, entry: entry, links: make([]link, len(g.ShardHosts))}
	v.at, v.restored = time.Now(), make(chan struct{})
	v.links[g.Shard].conn.Store(entry)
	v.links[g.Shard].isDirect.Store(!g.IsPassedOn())
	return v
}

// addressesOf returns the addresses that may lead to a shard, the best one first.
func (v *view) addressesOf(shard int) []string {
	g := v.entry.greeting
	addresses := []string{g.ShardHosts[shard], v.entry.address}
	if !g.IsPassedOn() && g.ShardHosts[shard] == g.ShardHosts[g.Shard] {
		slices.Reverse(addresses)
	}
	return slices.DeleteFunc(slices.Compact(addresses), func(it string) bool { return it == "" })
}

// route returns the connection to the shard of a partition. Until there is one, it returns the
// first connection. So an address that is out of reach delays no request.
func (c *Client) route(v *view, partition uint64) *conn {
	shard := v.entry.greeting.ShardOf(partition)
	link := &v.links[shard]
	if !link.isDirect.Load() && !link.isTrying.Load() && !link.isTrying.Swap(true) {
		c.spawn(func() { c.improveLink(v, shard) })
	}
	if conn := link.conn.Load(); conn != nil {
		return conn
	}
	return v.entry
}

// improveLink tries each address of a shard until one leads there directly. Otherwise the first
// request after a pause starts the next attempt.
func (c *Client) improveLink(v *view, shard int) {
	link := &v.links[shard]
	for _, address := range v.addressesOf(shard) {
		if before := link.conn.Load(); before != nil && before.address == address {
			continue
		}
		conn, err := c.dialShard(c.ctx, v, address, target{shard, true})
		if err != nil {
			c.config.logger.Debug("ringway: a shard is not reached directly",
				"shard", shard, "error", err)
			if address != v.entry.address && !errors.Is(err, ErrTooManyConnections) {
				link.hasFailed.Store(true)
			}
		} else if c.adoptLink(v, link, conn); link.isDirect.Load() {
			return
		}
	}
	link.pause = min(max(2*link.pause, linkPauseMin), linkPauseMax)
	link.isTrying.Store(sleep(c.ctx, link.pause) != nil)
}

// adoptLink uses a connection for its shard, unless the link has one that is as good.
func (c *Client) adoptLink(v *view, link *link, conn *conn) {
	before, isDirect := link.conn.Load(), !conn.greeting.IsPassedOn()
	if before != nil && !isDirect {
		conn.close(errReplaced)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.adoptLocked(conn, v) {
		return
	}
	conn.limitSilence()
	link.conn.Store(conn)
	link.isDirect.Store(isDirect)
	if before != nil && before != v.entry {
		before.endsWhenIdle.Store(true)
	}
}

// survivesEndOf returns true if the first connection to a single server still answers after a
// further one has ended. A new view could lead to another server. Until this is known, requests for
// the ended connection are retried, since a put into a broken first one has an unknown outcome.
func (c *Client) survivesEndOf(v *view, ended *conn) bool {
	if ended == v.entry || v.entry.greeting.Cluster != 0 || c.view.Load() != v ||
		ended.err == errSilent {
		return false
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.config.connectTimeout)
	defer cancel()
	_, err := v.entry.roundTrip(ctx, &request{kind: wire.Ping})
	return err == nil
}

// forgetFurther lets requests do without a connection that has ended, and replace it later.
func (c *Client) forgetFurther(v *view, ended *conn) {
	c.config.logger.Debug("ringway: a further connection has ended",
		"address", ended.address, "error", ended.err)
	c.mu.Lock()
	for _, state := range c.conns {
		if state.spare != nil && state.spare.conn == ended {
			state.spare = nil
		}
	}
	c.mu.Unlock()
	if link := &v.links[ended.greeting.Shard]; link.conn.CompareAndSwap(ended, nil) {
		link.isDirect.Store(false)
		link.isTrying.Store(sleep(c.ctx, linkPauseMin) != nil)
	}
}

// dialShard returns a connection to this shard of the view's server, and to no other one.
func (c *Client) dialShard(ctx context.Context, v *view, address string, to target) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, shardTimeout)
	defer cancel()
	conn, err := c.dialFurther(ctx, v.entry.greeting, address, to)
	if err == nil && conn.greeting.Shard != to.shard {
		conn.close(errReplaced)
		return nil, fmt.Errorf("%s has not led to shard %d", address, to.shard)
	}
	return conn, err
}

// dialFurther returns a connection to the server that has sent the first greeting. An address can
// lead elsewhere, for example from the near end of a tunnel.
func (c *Client) dialFurther(
	ctx context.Context, first *wire.Greeting, address string, to target,
) (*conn, error) {
	conn, err := dial(ctx, c.config, address, to)
	if err == nil && !first.Trusts(conn.greeting) {
		conn.close(errReplaced)
		return nil, fmt.Errorf("greeting %s: %w", address, errOtherServer)
	}
	return conn, err
}

// dialOwn returns a connection for subscriptions or for held puts, which has to be closed. It
// prefers the address of the shard's link, and with mayTry also one that has not answered yet.
func (c *Client) dialOwn(ctx context.Context, partition uint64, mayTry bool) (*conn, error) {
	v, err := c.currentView(ctx)
	if err != nil {
		return nil, err
	}
	g, shard := v.entry.greeting, v.entry.greeting.ShardOf(partition)
	shared, addresses := c.route(v, partition), v.addressesOf(shard)
	shortcut := shared.address
	if mayTry && shared == v.entry && len(addresses) > 0 && !v.links[shard].hasFailed.Load() {
		shortcut = addresses[0]
	}
	var attempts []dialing
	if shortcut != v.entry.address {
		attempts = append(attempts, dialing{func(ctx context.Context) (*conn, error) {
			return c.dialShard(ctx, v, shortcut, target{shard: shard})
		}, shortcutHeadStart, true})
	}
	own, err := c.dialFirst(ctx, append(attempts, withRivals(
		func(ctx context.Context) (*conn, error) {
			return c.dialFurther(ctx, g, v.entry.address, target{shard: shard})
		})...))
	if err != nil {
		if ctx.Err() == nil && !errors.Is(err, ErrTooManyConnections) {
			c.dropView(v)
		}
		return nil, c.connectError(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.adoptLocked(own, nil) {
		return nil, ErrClosed
	}
	return own, nil
}

// dialing is one of several attempts to get a connection.
type dialing struct {
	dial func(context.Context) (*conn, error)
	// headStart is the time after which the next attempt begins beside it.
	headStart time.Duration
	// isOptional lets the next attempt begin after a failure. One attempt is not optional.
	isOptional bool
}

// withRivals returns the attempts for one address. It may stand for all hosts of a cluster, and
// lead to a silent one by chance. So three further ones begin together, with growing pauses.
func withRivals(dial func(context.Context) (*conn, error)) []dialing {
	attempts := []dialing{{dial, rivalPauseMin, false}}
	for pause := rivalPauseMin; pause <= rivalPauseMax; pause *= 2 {
		atOnce := dialing{dial, 0, true}
		attempts = append(attempts, atOnce, atOnce, dialing{dial, pause, true})
	}
	return attempts
}

// dialFirst returns the first connection of the attempts, or the first error that is not optional.
func (c *Client) dialFirst(ctx context.Context, attempts []dialing) (*conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	outcomes := make(chan greeted)
	for i := 0; ; i++ {
		var next <-chan time.Time
		if i < len(attempts) {
			next = time.After(attempts[i].headStart)
			if !c.spawn(func() {
				outcome := greeted{isOptional: attempts[i].isOptional}
				outcome.conn, outcome.err = attempts[i].dial(ctx)
				outcome.pass(ctx, outcomes)
			}) {
				return nil, ErrClosed
			}
		}
		select {
		case outcome := <-outcomes:
			if outcome.err == nil || !outcome.isOptional {
				return outcome.conn, outcome.err
			}
		case <-next:
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-c.ctx.Done():
			return nil, ErrClosed
		}
	}
}
