package ringway

import (
	"context"
	"time"

	"ringway/internal/wire"
)

// TTLUntil returns the time to live of the job of a call, which no request shows.
func TTLUntil(deadline time.Time, options ...PutOption) time.Duration {
	m := NewMessage(nil, options...)
	m.expireAt(deadline)
	ttl := wire.NewReader(m.asRecord().attribute(wire.TagTTL)).U64()
	return time.Duration(ttl) * time.Millisecond
}

// Hosts returns the addresses that the client would try.
func (c *Client) Hosts() []string { return c.hosts() }

// Handles returns the number of queues that the client remembers.
func (c *Client) Handles() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.queues)
}

// Waiting returns the number of messages that have arrived for Next.
func (s *Subscription) Waiting() int {
	s.feed.mu.Lock()
	defer s.feed.mu.Unlock()
	return s.feed.messages
}

// LoseLease returns a running job to its queue, without the knowledge of its pool.
func (j *Job) LoseLease(ctx context.Context) error {
	held := j.run.currentLease()
	_, err := held.delivery.release(ctx, held.index, 1)
	return err
}

// Handoffs returns how many batches of requests the shards have passed to each other.
func (c *Client) Handoffs(ctx context.Context) (sum uint64, err error) {
	body, err := c.do(ctx, &request{kind: wire.Stat, body: wire.NewBody(0)})
	r := wire.NewReader(body)
	rows, columns := r.U32(), r.U32()
	for cell := range rows * columns {
		if value := r.U64(); cell%columns == 12 {
			sum += value
		}
	}
	return sum, err
}

// Routes returns the address that a request for each partition would use, as that request does.
func (c *Client) Routes() (addresses []string) {
	if v := c.view.Load(); v != nil {
		for partition := range v.entry.greeting.Partitions {
			addresses = append(addresses, c.route(v, uint64(partition)).address)
		}
	}
	return addresses
}

// IsDirect returns true if each shard has its own connection, and otherwise asks for that.
func (c *Client) IsDirect() bool {
	c.Routes()
	v := c.view.Load()
	for i := 0; v != nil && i < len(v.links); i++ {
		if !v.links[i].isDirect.Load() {
			return false
		}
	}
	return v != nil
}

// IsClosed reports whether a channel is closed.
var IsClosed = isClosed

// HeldIDs returns the number of ids that the client keeps for the jobs of its deliveries.
func (c *Client) HeldIDs() int {
	c.held.mu.Lock()
	defer c.held.mu.Unlock()
	return len(c.held.byID)
}
