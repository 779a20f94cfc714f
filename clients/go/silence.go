package ringway

import (
	"context"
	"errors"
	"maps"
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
	probing := map[wire.Server]chan struct{}{}
	for {
		select {
		case <-ticker.C:
		case <-c.ctx.Done():
			return
		}
		maps.DeleteFunc(probing, func(_ wire.Server, done chan struct{}) bool {
			return isClosed(done)
		})
		for conn, state := range c.connections() {
			if state.idleTicks++; conn.received.Load() != state.received {
				state.idleTicks = 0
			}
			if state.view != nil && state.view != c.view.Load() ||
				conn.endsWhenIdle.Load() && state.idleTicks >= heldIdleTicks {
				conn.closeIfIdle(errReplaced)
			}
			if c.isLate(conn, state) && probing[conn.greeting.Server] == nil {
				done, received := make(chan struct{}), state.received
				probing[conn.greeting.Server] = done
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
	outcomes := make(chan greeted)
	for _, address := range c.hosts(silent.address) {
		c.greet(ctx, address, false, outcomes)
	}
	ownGreets, otherGreets, moved, ticks, greetings := false, false, false, 0, 1
	// The address may stand for all hosts, and a greeting may hang at a silent one.
	greetAgain := func() {
		if !ownGreets && greetings < balancedGreetsMax {
			greetings++
			c.greet(ctx, silent.address, false, outcomes)
		}
	}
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
				own := silent.hasHostOf(outcome.conn)
				ownGreets, otherGreets = ownGreets || own, otherGreets || !own
				moved = !g.HasShardsOf(silent.greeting) && !ownGreets
			}
			if outcome.address == silent.address {
				greetAgain()
			}
		case <-ticker.C:
			ticks++
			greetAgain()
		case <-ctx.Done():
			return
		}
	}
}

func (c *conn) hasHostOf(other *conn) bool {
	return c.greeting.Server == other.greeting.Server
}

// leave ends all connections to the host of a silent one, and the view if it uses that host.
func (c *Client) leave(silent *conn) {
	if v := c.view.Load(); v != nil && v.entry.greeting.HasShardsOf(silent.greeting) {
		c.dropView(v)
	}
	for conn := range c.connections() {
		if silent.hasHostOf(conn) {
			conn.close(errTakenOver)
		}
	}
	c.config.logger.Info("ringway: leaving a silent host", "address", silent.address)
}
