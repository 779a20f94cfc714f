package ringway

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// do sends a request and returns the body of its reply. It waits for a server that is gone or
// draining, and repeats the request if that is harmless.
func (c *Client) do(ctx context.Context, r *request) ([]byte, error) {
	for retry := c.newRetry(); ; {
		v, err := retry.view(ctx)
		if err == nil && r.restored {
			err = c.awaitRestored(ctx, v)
		}
		if err != nil {
			return nil, err
		}
		if r.restored && c.view.Load() != v {
			continue
		}
		body, err := c.roundTrip(ctx, c.route(v, r.partition), r)
		if lost := asLost(err); lost != nil && lost.sent {
			if r.isDoubted = true; r.once {
				return nil, outcomeUnknown(lost.cause)
			}
		}
		if !isTransient(err) || asLost(err) == nil && ctx.Value(hasChoice{}) != nil {
			return body, err
		}
		if err := retry.pause(ctx, err); err != nil {
			return nil, err
		}
	}
}

// hasChoice is the key of a context whose requests do not wait for a queue that is not served.
type hasChoice struct{}

// doAll is like do for several requests of one partition that may be repeated. It sends them in
// their order on one connection, without waiting for replies in between.
func (c *Client) doAll(ctx context.Context, requests []request) ([][]byte, error) {
	for retry := c.newRetry(); ; {
		conn, err := retry.conn(ctx, requests[0].partition)
		if err != nil {
			return nil, err
		}
		bodies, err := conn.roundTrips(ctx, requests)
		if !isTransient(err) {
			return bodies, err
		}
		if err := retry.pause(ctx, err); err != nil {
			return nil, err
		}
	}
}

// roundTrips returns the replies to several requests, or the first error.
func (c *conn) roundTrips(ctx context.Context, requests []request) ([][]byte, error) {
	replies, bodies := make([]chan reply, len(requests)), make([][]byte, len(requests))
	for i := range requests {
		replies[i] = make(chan reply, 1)
		if err := c.send(ctx, &requests[i], func(it reply) { replies[i] <- it }); err != nil {
			return nil, err
		}
	}
	for i := range replies {
		select {
		case answer := <-replies[i]:
			if answer.err != nil {
				return nil, answer.err
			}
			bodies[i] = answer.body
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return bodies, nil
}

// isTransient returns true if a request may succeed on a later connection.
func isTransient(err error) bool { return asLost(err) != nil || refusedWith(err, ErrDraining) }

// retry paces the attempts of one request, and limits their time.
type retry struct {
	client *Client
	// failed is the time of the first failure.
	failed time.Time
	next   time.Duration
}

func (c *Client) newRetry() retry { return retry{client: c} }

// conn returns the connection for a partition, and connects as often as necessary.
func (r *retry) conn(ctx context.Context, partition uint64) (*conn, error) {
	v, err := r.view(ctx)
	if err != nil {
		return nil, err
	}
	return r.client.route(v, partition), nil
}

func (r *retry) view(ctx context.Context) (*view, error) {
	for {
		v, err := r.client.currentView(ctx)
		if err == nil {
			return v, nil
		}
		if err := r.pause(ctx, err); err != nil {
			return nil, err
		}
	}
}

// pause waits before the next attempt, or returns the error with which the request ends.
func (r *retry) pause(ctx context.Context, cause error) error {
	switch {
	case r.client.ctx.Err() != nil:
		return ErrClosed
	case ctx.Err() != nil:
		return r.client.contextError(ctx)
	case isWrongSetting(cause):
		return cause
	}
	if r.failed.IsZero() {
		r.failed = time.Now()
	}
	if !errors.Is(cause, ErrUnavailable) {
		cause = fmt.Errorf("%w: %w", ErrUnavailable, cause)
	}
	if time.Since(r.failed) >= r.client.config.reconnectTimeout {
		return cause
	}
	pause := r.next/2 + rand.N(r.next/2+1)
	r.next = min(max(2*r.next, pauseMin), pauseMax)
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-r.client.ctx.Done():
		return ErrClosed
	case <-ctx.Done():
		if err := r.client.contextError(ctx); err != ctx.Err() {
			return err
		}
		return fmt.Errorf("%w: %w", ctx.Err(), cause)
	}
}
