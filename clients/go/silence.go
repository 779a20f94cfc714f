package ringway

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"ringway/internal/wire"
)

var (
	errSilent    = errors.New("the server has not answered for two heartbeats")
	errTakenOver = errors.New("the host is silent, and another one of its cluster answers")
)

// watched is the state that [Client.watch] has for a connection.
type watched struct {
	// view is nil for the connection of a subscription.
	view     *view
	received uint64
	// silentTicks counts how long requests have waited without any byte from the server.
	silentTicks int
	// idleTicks counts how long the connection has had no reply.
	idleTicks int
	pinging   atomic.Bool
	// spare needs the lock of the client.
	spare *spare
}

// watch notices servers that are gone although their connections are open. It also closes the
// connections of earlier views when their requests are answered.
func (c *Client) watch() {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	probing := map[string]chan struct{}{}
	for {
		select {
		case <-ticker.C:
		case <-c.ctx.Done():
			return
		}
		for address, done := range probing {
			if isClosed(done) {
				delete(probing, address)
			}
		}
		for conn, state := range c.connections() {
			if state.idleTicks++; conn.received.Load() != state.received {
				state.idleTicks = 0
			}
			if state.view != nil && state.view != c.view.Load() ||
				conn.endsWhenIdle.Load() && state.idleTicks >= heldIdleTicks {
				conn.closeIfIdle(errReplaced)
			}
			if c.isLate(conn, state) && probing[conn.address] == nil {
				done, received := make(chan struct{}), state.received
				probing[conn.address] = done
				c.spawn(func() {
					defer close(done)
					c.probe(conn, received)
				})
			}
		}
	}
}

// isLate counts a tick for a connection, and returns true if the other hosts should be asked.
func (c *Client) isLate(conn *conn, state *watched) bool {
	if received := conn.received.Load(); received != state.received || !conn.isBusy() {
		state.received, state.silentTicks = received, 0
		return false
	}
	state.silentTicks++
	heartbeat := max(time.Duration(conn.greeting.HeartbeatMS)*time.Millisecond, time.Second)
	inCluster, pingTicks := conn.greeting.Cluster != 0, int(heartbeat/3/tick)
	if inCluster {
		pingTicks = clusterPingTicks
	}
	if state.silentTicks >= pingTicks && !state.pinging.Swap(true) {
		// This does not block, since a ping has a slot of its own. An error ends the connection.
		conn.send(c.ctx, &request{kind: wire.Ping, class: classPing}, func(reply) {
			state.pinging.Store(false)
		})
	}
	if state.silentTicks >= int(2*heartbeat/tick) {
		conn.close(errSilent)
	}
	return inCluster && state.silentTicks >= clusterLateTicks
}

// probe greets all hosts, and ends a silent connection if the cluster continues without its host.
func (c *Client) probe(silent *conn, received uint64) {
	ctx, cancel := context.WithTimeout(c.ctx, probeTimeout)
	defer cancel()
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	outcomes := c.greetAll(ctx, c.hosts(silent.address))
	ownGreets, otherGreets, moved, ticks := false, false, false, 0
	for silent.received.Load() == received && !isClosed(silent.closed) {
		if moved || otherGreets && !ownGreets && ticks >= int(ownHostTimeout/tick) {
			c.leave(silent)
			return
		}
		select {
		case outcome := <-outcomes:
			if outcome.err != nil {
				continue
			}
			outcome.conn.close(errReplaced)
			if g := outcome.conn.greeting; g.Cluster == silent.greeting.Cluster {
				own := outcome.address == silent.address
				ownGreets, otherGreets = ownGreets || own, otherGreets || !own
				moved = !slices.Equal(g.Shards, silent.greeting.Shards)
			}
		case <-ticker.C:
			ticks++
		case <-ctx.Done():
			return
		}
	}
}

// leave ends all connections to the address of a silent one, and the view if it uses that host.
func (c *Client) leave(silent *conn) {
	if v := c.view.Load(); v != nil &&
		slices.Equal(v.entry.greeting.Shards, silent.greeting.Shards) {
		c.dropView(v)
	}
	for conn := range c.connections() {
		if conn.address == silent.address {
			conn.close(errTakenOver)
		}
	}
	c.config.logger.Info("ringway: leaving a silent host", "address", silent.address)
}
