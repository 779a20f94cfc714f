package ringway

import (
	"context"
	"errors"

	"ringway/internal/wire"
)

// errUnshared says that a subscription needs a connection of its own.
var errUnshared = errors.New("the subscription cannot share a connection")

// share is the connection for the pools of one shard. Their deliveries then arrive together, which
// saves the server most of its sends. It is closed when its last pool leaves.
type share struct {
	// conn and err are valid when dialed is closed.
	conn   *conn
	err    error
	dialed chan struct{}
	// queues needs the lock of the client. Two pools of one queue use two connections, because the
	// server takes a connection for one consumer.
	queues map[uint64]bool
}

// joinShare returns the share for a pool of a queue, which has to leave it.
func (c *Client) joinShare(ctx context.Context, queue uint64) (*share, error) {
	v, err := c.currentView(ctx)
	if err != nil {
		return nil, err
	}
	partition := wire.PartitionOf(queue)
	s := c.addToShare(&v.links[v.entry.greeting.ShardOf(partition)], queue)
	if s == nil {
		return nil, errUnshared
	}
	select {
	case <-s.dialed:
		err = s.err
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		c.leaveShare(s, queue)
		return nil, err
	}
	return s, nil
}

// addToShare returns nil if the share of a link has no room for a queue.
func (c *Client) addToShare(l *link, queue uint64) *share {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !l.share.isUsableLocked() {
		s := &share{dialed: make(chan struct{}), queues: map[uint64]bool{}}
		l.share = s
		if !c.spawnLocked(func() { c.dialShare(s, wire.PartitionOf(queue)) }) {
			return nil
		}
	}
	if l.share.queues[queue] || len(l.share.queues) == sharedPoolsMax {
		return nil
	}
	l.share.queues[queue] = true
	return l.share
}

func (s *share) isUsableLocked() bool {
	return s != nil && len(s.queues) > 0 &&
		(!isClosed(s.dialed) || s.err == nil && !isClosed(s.conn.closed))
}

func (c *Client) dialShare(s *share, partition uint64) {
	conn, err := c.dialOwn(c.ctx, partition, true)
	c.mu.Lock()
	defer c.mu.Unlock()
	s.conn, s.err = conn, err
	close(s.dialed)
	s.closeIfUnusedLocked()
}

func (c *Client) leaveShare(s *share, queue uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(s.queues, queue)
	s.closeIfUnusedLocked()
}

func (s *share) closeIfUnusedLocked() {
	if len(s.queues) == 0 && s.conn != nil {
		s.conn.close(ErrClosed)
	}
}

// leave ends the subscription of a feed without harming the others on its connection.
func (f *feed) leave() {
	c := f.queue.client
	f.mu.Lock()
	isOver := f.isOver
	f.mu.Unlock()
	if isOver {
		c.leaveShare(f.share, f.queueID)
		return
	}
	c.spawn(func() {
		defer c.leaveShare(f.share, f.queueID)
		ctx, cancel := context.WithTimeout(c.ctx, settleTimeout)
		defer cancel()
		select {
		case <-f.confirmed:
		case <-ctx.Done():
		}
		f.end(ctx) // after an error, the server may have ended it
		f.mu.Lock()
		defer f.mu.Unlock()
		if !f.isOver {
			f.conn.close(ErrClosed)
		}
	})
}
