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
