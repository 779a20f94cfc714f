package ringway

import (
	"context"
	"sync"
	"time"
)

// stayConnected connects again without a request while the client has declarations. Other programs
// depend on them, so they must return with the server.
func (c *Client) stayConnected() {
	for {
		select {
		case <-c.checkConnection:
		case <-c.ctx.Done():
			return
		}
		for pause := pauseMin; c.view.Load() == nil && len(c.recipeQueues(1)) > 0; {
			_, err := c.currentView(c.ctx)
			if pause = min(2*pause, pauseMax/2); isWrongSetting(err) {
				c.config.logger.Warn("ringway: the client cannot connect again", "error", err)
				pause = failurePause
			}
			if sleep(c.ctx, pause) != nil {
				return
			}
		}
	}
}

// recipeQueues returns up to limit queues that have something to restore.
func (c *Client) recipeQueues(limit int) (queues []*Queue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, q := range c.queues {
		if len(queues) == limit {
			break
		}
		if q.hasRecipe() {
			queues = append(queues, q)
		}
	}
	return queues
}

// restoreAll restores the queues that the server of a new view has lost. It continues until each is
// back or the view is replaced, since some can only be created by other programs.
func (c *Client) restoreAll(v *view) {
	release := sync.OnceFunc(func() { close(v.restored) })
	defer release()
	for queues, warned := c.recipeQueues(queueHandlesMax), false; len(queues) > 0; {
		var failed []*Queue
		var failures []error
		mayPass := false
		for i, err := range c.reviveAll(v, queues) {
			if err != nil && queues[i].hasRecipe() {
				failed, failures = append(failed, queues[i]), append(failures, err)
				mayPass = mayPass || !isRefusedForGood(err) && !refusedWith(err, ErrNoSuchQueue)
			}
		}
		if queues = failed; len(queues) == 0 || c.view.Load() != v {
			return
		}
		age := time.Since(v.at)
		if !mayPass || age >= c.config.reconnectTimeout {
			release()
		}
		if !warned && age >= restoreGrace {
			warned = true
			c.config.logger.Warn("ringway: queues are not restored yet, and miss what is published",
				"count", len(queues), "queue", queues[0].name, "error", failures[0])
		}
		if sleep(c.ctx, min(max(age/10, connectPause), failurePause)) != nil {
			return
		}
	}
}

// reviveAll returns the error of [Queue.revive] for each queue.
func (c *Client) reviveAll(v *view, queues []*Queue) []error {
	errs, turns := make([]error, len(queues)), make(chan struct{}, restoresInFlight)
	var running sync.WaitGroup
	defer running.Wait()
	for i, q := range queues {
		if c.view.Load() != v {
			break // the next view has a run of its own
		}
		turns <- struct{}{}
		running.Add(1)
		go func() {
			defer running.Done()
			errs[i] = q.revive(c.ctx)
			<-turns
		}()
	}
	return errs
}

// noteRestart starts the grace period, and warns once for each view.
func (c *Client) noteRestart() {
	if v := c.view.Load(); v != nil && !v.followsRestart.Swap(true) {
		c.config.logger.Warn("ringway: the server has lost its queues and their messages in a "+
			"restart: until a program has restored its bindings, they miss what is published",
			"address", v.entry.address)
	}
}

// awaitGrace gives other clients the time to restore their groups, limits and bindings after a
// restart. A message that is consumed or published earlier would be lost to them.
func (c *Client) awaitGrace(ctx context.Context) error {
	if v := c.view.Load(); v != nil && v.followsRestart.Load() {
		return v.awaitGrace(ctx)
	}
	return nil
}

func (v *view) awaitGrace(ctx context.Context) error {
	if left := restoreGrace - time.Since(v.at); left > 0 {
		return sleep(ctx, left)
	}
	return nil
}

// awaitRestored waits until this client and the other ones have had their time to restore.
func (c *Client) awaitRestored(ctx context.Context, v *view) error {
	select {
	case <-v.restored:
		return c.awaitGrace(ctx)
	case <-ctx.Done():
		return c.contextError(ctx)
	}
}
