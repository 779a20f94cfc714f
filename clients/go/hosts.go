package ringway

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"ringway/internal/wire"
)

var errTwoClusters = errors.New("the hosts belong to different clusters: see docs/cluster.md")

// greeted is the outcome of an attempt to connect to a host.
type greeted struct {
	address string
	conn    *conn
	err     error
	// isOptional is that of a [dialing].
	isOptional bool
}

// pass hands the outcome over, or closes its connection if the context has ended.
func (g greeted) pass(ctx context.Context, outcomes chan<- greeted) {
	select {
	case outcomes <- g:
	case <-ctx.Done():
		if g.err == nil {
			g.conn.close(errReplaced)
		}
	}
}

// greet dials an address in the background, until it has greeted or the context has ended. The
// receiver of a connection has to run or close it. For hasRivals, see [withRivals].
func (c *Client) greet(
	ctx context.Context, address string, hasRivals bool, outcomes chan<- greeted,
) {
	attempts := withRivals(func(ctx context.Context) (*conn, error) {
		return dial(ctx, c.config, address, anyShard)
	})
	if !hasRivals {
		attempts = attempts[:1]
	}
	c.spawn(func() {
		for pause := 5 * pauseMin; ; pause = min(2*pause, pauseMax) {
			conn, err := c.dialFirst(ctx, attempts)
			greeted{address: address, conn: conn, err: err}.pass(ctx, outcomes)
			if err == nil || sleep(ctx, pause) != nil {
				return
			}
		}
	})
}

// learnHosts greets the host of a view again from time to time. A greeting lacks the hosts that
// have only just joined or started.
func (c *Client) learnHosts(v *view) {
	for pause := hostsPauseMin; ; pause = min(2*pause, hostsPauseMax) {
		select {
		case <-time.After(pause):
		case <-v.entry.closed:
			return
		}
		conn, err := dial(c.ctx, c.config, v.entry.address, anyShard)
		if err != nil {
			continue // requests notice a host that is gone
		}
		conn.close(errReplaced)
		c.mu.Lock()
		if c.view.Load() == v && conn.greeting.Cluster == v.entry.greeting.Cluster {
			c.noteHostsLocked(conn.greeting)
		}
		c.mu.Unlock()
	}
}

// noteHostsLocked keeps the hosts of a greeting, and as many earlier ones as there is room for.
func (c *Client) noteHostsLocked(g *wire.Greeting) {
	if g.Cluster == 0 {
		c.learned = nil
	}
	earlier := slices.DeleteFunc(c.learned, func(it string) bool {
		return slices.Contains(g.Hosts, it)
	})
	c.learned = slices.Concat(g.Hosts, earlier)
	c.learned = c.learned[:min(len(c.learned), hostsMax)]
}

// hosts returns the addresses that the user has named, those of greetings, and more.
func (c *Client) hosts(more ...string) []string {
	c.mu.Lock()
	addresses := slices.Concat(c.config.seeds, c.learned, more)
	c.mu.Unlock()
	slices.Sort(addresses)
	return slices.DeleteFunc(slices.Compact(addresses), func(it string) bool { return it == "" })
}

// chooseHost connects to the first host that answers for the known cluster. Without one, it
// chooses the cluster to which most of the named hosts belong.
func (c *Client) chooseHost(known *wire.Greeting) (chosen *conn, err error) {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	addresses := c.hosts()
	outcomes, failures := make(chan greeted), map[string]error{}
	for _, address := range addresses {
		c.greet(ctx, address, len(c.config.seeds) == 1 && address == c.config.seeds[0], outcomes)
	}
	ballot := ballot{seeds: c.config.seeds, known: known}
	defer func() { ballot.closeAllBut(chosen) }()
	var timeout <-chan time.Time
	for len(failures)+len(ballot.conns) < len(addresses) {
		select {
		case outcome := <-outcomes:
			if failures[outcome.address] = outcome.err; outcome.err != nil {
				continue
			}
			delete(failures, outcome.address)
			if ballot.add(outcome.conn) {
				return outcome.conn, nil
			}
			if timeout == nil {
				timeout = time.After(voteTimeout)
			}
		case <-timeout:
			return ballot.result()
		case <-ctx.Done():
			return nil, ErrClosed
		}
	}
	if len(ballot.conns) > 0 {
		return ballot.result()
	}
	// A learned address may be useless from here, so only the named ones show a wrong setting.
	maps.DeleteFunc(failures, func(address string, _ error) bool {
		return !slices.Contains(c.config.seeds, address)
	})
	return nil, errors.Join(slices.Collect(maps.Values(failures))...)
}

// ballot has the hosts that have greeted during one attempt to connect.
type ballot struct {
	seeds []string
	known *wire.Greeting
	conns []*conn
}

// add returns true if the connection can be used without waiting for other hosts.
func (b *ballot) add(conn *conn) bool {
	b.conns = append(b.conns, conn)
	if !b.knowsCluster() {
		return b.hasMajority(conn)
	}
	// A cluster that was recovered has another id, and the same time of creation.
	return conn.greeting.Cluster == b.known.Cluster || conn.greeting.CreatedMS == b.known.CreatedMS
}

// result decides when no more hosts will answer. At least one has.
func (b *ballot) result() (*conn, error) {
	agree := true
	for _, conn := range b.conns {
		if b.hasMajority(conn) {
			return conn, nil
		}
		agree = agree && conn.greeting.Cluster == b.conns[0].greeting.Cluster
	}
	if agree && !b.knowsCluster() {
		return b.conns[0], nil
	}
	return nil, errTwoClusters
}

func (b *ballot) knowsCluster() bool { return b.known != nil && b.known.Cluster != 0 }

func (b *ballot) hasMajority(candidate *conn) bool {
	votes := 0
	for _, conn := range b.conns {
		if conn.greeting.Cluster == candidate.greeting.Cluster &&
			slices.Contains(b.seeds, conn.address) {
			votes++
		}
	}
	return 2*votes > len(b.seeds)
}

func (b *ballot) closeAllBut(chosen *conn) {
	for _, conn := range b.conns {
		if conn != chosen {
			conn.close(errReplaced)
		}
	}
}
