package ringway

import (
	"context"
	"sync"
	"time"
)

// Subscription has the server push messages, which saves a request for each delivery.
// [Queue.Work] is the easier way to consume a queue.
type Subscription struct {
	queue      *Queue
	settings   feedSettings
	leavesLong bool
	// turn has one slot, which a call of Next holds.
	turn chan struct{}

	mu sync.Mutex
	// feed is nil between two connections.
	feed   *feed
	closed bool
}

// Subscribe begins a subscription, on a connection of its own. The server pushes messages while
// fewer than credit of them are unsettled. Their leases also run while they wait for
// [Subscription.Next], so choose a credit that the program handles within a lease.
func (q *Queue) Subscribe(
	ctx context.Context, credit int, options ...TakeOption,
) (*Subscription, error) {
	settings := newTakeSettings(options)
	if credit < 1 || credit > creditMax {
		return nil, refusal(ErrInvalidOption, "the credit is 1 to %d messages", creditMax)
	}
	if err := checkUnit("the lease", settings.lease); err != nil {
		return nil, err
	}
	if settings.acknowledged || settings.wait != newTakeSettings(nil).wait {
		return nil, refusal(ErrInvalidOption, "only a take can have Wait or Acknowledged")
	}
	s := &Subscription{
		queue: q, settings: feedSettings{settings.group, settings.lease, credit, credit, false},
		leavesLong: settings.leavesLong, turn: make(chan struct{}, 1),
	}
	if _, err := s.attach(ctx); err != nil {
		return nil, err
	}
	return s, nil
}

// Next waits for a delivery. If the connection has ended, it subscribes again, and the unsettled
// messages are delivered again. If the context ends, the subscription continues.
//
// Next skips a delivery whose lease has ended while it waited, and renews one that is half over.
func (s *Subscription) Next(ctx context.Context) (*Delivery, error) {
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return nil, s.queue.client.contextError(ctx)
	}
	for {
		f, err := s.attach(ctx)
		if err != nil {
			return nil, err
		}
		d, err := f.next(ctx)
		if err != nil && ctx.Err() != nil {
			return nil, s.queue.client.contextError(ctx)
		}
		// Other consumers may have the messages of a connection that has ended.
		if err != nil || isClosed(f.conn.closed) {
			s.detach(f)
			if d != nil {
				s.returnUnread(d)
			}
			if err == ErrProtocol {
				return nil, err
			}
			continue
		}
		if leased, err := d.confirmLease(ctx); err != nil {
			d.abandon(ctx)
			return nil, err
		} else if !leased {
			continue
		}
		d.leavesLong = s.leavesLong
		if err := d.loadAll(ctx); err != nil {
			d.abandon(ctx)
			return nil, err
		}
		d.handOut(f.conn.closed)
		return d, nil
	}
}

// confirmLease renews the lease of a delivery that has waited for long. It returns false if the
// messages have returned to the queue. Only the server knows that, since each settlement of an
// earlier message lets the time of the lease start again.
func (d *Delivery) confirmLease(ctx context.Context) (bool, error) {
	if time.Since(d.pushed) < d.Lease/2 {
		return true, nil
	}
	unsettled, err := d.Extend(ctx, d.Lease)
	if refusedWith(err, ErrNoSuchLease) {
		return false, nil
	}
	if err == nil && unsettled < len(d.Messages) {
		// The reply does not say which messages have returned, so the others follow them.
		_, err = d.release(ctx, 0, len(d.Messages))
		return false, err
	}
	return err == nil, err
}

// Close ends the subscription. Its unsettled messages return to the queue at once, and it returns
// their number. A waiting [Subscription.Next] fails with [ErrClosed].
func (s *Subscription) Close(ctx context.Context) (returned int, err error) {
	s.mu.Lock()
	f := s.feed
	s.feed, s.closed = nil, true
	s.mu.Unlock()
	if f == nil {
		return 0, nil
	}
	count, err := f.unsubscribe(ctx)
	if asLost(err) != nil || refusedWith(err, ErrNoSuchQueue, ErrNoSuchLease) {
		return 0, ctx.Err() // it has ended with its connection or its queue
	}
	return int(count), err
}

// attach returns the feed, and subscribes if there is none.
func (s *Subscription) attach(ctx context.Context) (*feed, error) {
	for retry := s.queue.client.newRetry(); ; {
		s.mu.Lock()
		current, closed := s.feed, s.closed
		s.mu.Unlock()
		if closed {
			return nil, ErrClosed
		}
		if current != nil {
			return current, nil
		}
		f, err := s.queue.openFeed(ctx, s.settings)
		if isTransient(err) {
			if err = retry.pause(ctx, err); err == nil {
				continue
			}
		}
		if err != nil {
			return nil, err
		}
		s.mu.Lock()
		if s.closed {
			f.close()
		} else {
			s.feed = f
		}
		s.mu.Unlock()
		s.queue.client.spawn(func() { s.watch(f) })
	}
}

// watch returns the deliveries that wait in a feed when its connection ends. After a restart or a
// failover their leases last, and their end would use an attempt.
func (s *Subscription) watch(f *feed) {
	select {
	case <-f.conn.closed:
	case <-s.queue.client.ctx.Done():
		return
	}
	for d, _ := f.poll(); d != nil; d, _ = f.poll() {
		s.returnUnread(d)
	}
}

func (s *Subscription) returnUnread(d *Delivery) {
	s.mu.Lock()
	closed := s.closed
	s.mu.Unlock()
	if !closed {
		// After an error the messages have returned already, or do so with the end of their lease.
		s.queue.client.spawn(func() { d.release(s.queue.client.ctx, 0, len(d.Messages)) })
	}
}

func (s *Subscription) detach(f *feed) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.feed == f {
		s.feed = nil
		f.close()
	}
}
