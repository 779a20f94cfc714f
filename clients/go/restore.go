package ringway

import (
	"context"
	"maps"
	"slices"
	"time"

	"ringway/internal/wire"
)

// revive restores the queue if a restart has lost it. Looking up its name would hide that loss.
func (q *Queue) revive(ctx context.Context) error {
	found := q.found.Load()
	if found == nil {
		return nil
	}
	err := q.client.checkExists(context.WithValue(ctx, hasChoice{}, true), found.id)
	if refusedWith(err, ErrDraining) {
		return nil // its Raft group is absent, and the cluster refuses what it would miss
	}
	if refusedWith(err, ErrNoSuchQueue) {
		_, err = q.lookUp(ctx, found, false)
	}
	return q.named(err)
}

func (c *Client) checkExists(ctx context.Context, id uint64) error {
	r := &request{kind: wire.Describe, body: wire.NewBody(id), partition: wire.PartitionOf(id)}
	_, err := c.do(ctx, r)
	return err
}

// reopen returns the id that follows one which the server has refused.
func (q *Queue) reopen(ctx context.Context, gone *foundQueue, needed bool) (uint64, error) {
	id, missing := q.open(ctx)
	if missing != nil && !refusedWith(missing, ErrNoSuchQueue) || id == gone.id {
		return id, missing
	}
	saved, lost := q.savedRecipe(), false
	if saved.deleted != gone.id {
		var err error
		if lost, err = q.client.hasRestartedSince(ctx, gone); err != nil {
			return 0, err
		}
	}
	if lost {
		q.client.noteRestart()
		// The server would drop the result of a call that is put before its reply queue is back.
		if replies := q.client.replyQueue().queue.Load(); replies != nil && replies != q {
			if err := replies.revive(ctx); err != nil && ctx.Err() != nil {
				return 0, err
			}
		}
	} else {
		idle, _ := saved.options["idle_ms"].(int64)
		expired := saved.declared && (gone.IdleMS > 0 || idle > 0)
		q.remember(func(r *recipe) {
			if r.deleted = gone.id; !expired {
				clear(r.extras)
			}
		})
		if !expired || !needed {
			return id, missing
		}
	}
	if !saved.declared && missing != nil {
		return 0, missing
	}
	return q.restore(ctx, id, saved)
}

// hasRestartedSince returns true if a description comes from another server, or from before a
// restart that has lost the queues. It returns false if that queue was deleted instead.
func (c *Client) hasRestartedSince(ctx context.Context, found *foundQueue) (bool, error) {
	view, dataset := c.latestView()
	if found.view == view {
		return false, nil
	}
	if found.dataset != 0 && dataset != 0 {
		return found.dataset != dataset, nil
	}
	return c.isYoungerThan(ctx, found)
}

// isYoungerThan compares the age of the server's queues with that of a description. A server before
// version 6 gives no better sign of a restart.
func (c *Client) isYoungerThan(ctx context.Context, found *foundQueue) (bool, error) {
	const uptimeColumn, dataAgeColumn = 25, 30
	// The answer is uncertain by the time of its round trip, so a close case is asked again.
	for range uptimeRequestsMax {
		least := time.Since(found.at)
		body, err := c.do(ctx, &request{kind: wire.Stat, body: wire.NewBody(0)})
		if refusedWith(err, ErrForbidden) {
			return !c.hasWitness(ctx, found), ctx.Err()
		}
		if err != nil {
			return false, err
		}
		var column [dataAgeColumn + 1]uint64
		r := wire.NewReader(body)
		r.Bytes(8)
		for i := range column {
			column[i] = r.U64()
		}
		age := time.Duration(max(column[uptimeColumn], column[dataAgeColumn])) * time.Millisecond
		if r.Err() != nil || age < least || age >= time.Since(found.at) {
			return age < least, r.Err()
		}
	}
	return true, nil
}

// hasWitness returns true if a queue still exists that was there together with a missing one. This
// excludes a restart for a user who may not see the uptime of the server.
func (c *Client) hasWitness(ctx context.Context, missing *foundQueue) bool {
	var ids []uint64
	c.mu.Lock()
	for _, q := range c.queues {
		found := q.found.Load()
		if found != nil && found.id != missing.id && found.firstView <= missing.view {
			if ids = append(ids, found.id); len(ids) == witnessesMax {
				break
			}
		}
	}
	c.mu.Unlock()
	return slices.ContainsFunc(ids, func(id uint64) bool { return c.checkExists(ctx, id) == nil })
}

// restore follows a recipe. The id is that of the queue which has the name now, or 0. It logs the
// differences that it cannot remove.
func (q *Queue) restore(ctx context.Context, id uint64, saved recipe) (_ uint64, err error) {
	if saved.declared {
		var declared uint64
		if declared, err = q.declare(ctx, saved.options); err == nil {
			id = declared
		} else if refusedWith(err, ErrConflict) {
			if id, err = q.open(ctx); err == nil {
				err = q.resolveConflict(ctx, saved)
			}
		}
	} else if len(saved.options) > 0 {
		err = q.change(ctx, id, "alter", saved.options)
	}
	switch {
	case id == 0 && refusedWith(err, ErrForbidden):
		return 0, q.named(refusal(ErrNoSuchQueue, "this user may not create it"))
	case id != 0 && isRefusedForGood(err):
		q.warnOfDifference(err)
	case err != nil:
		return 0, err
	}
	return id, q.replay(ctx, id, saved.extras)
}

// resolveConflict gives a queue its options back after another program was the first to declare it.
// The server sets only those that are safe. The error names the remaining ones.
func (q *Queue) resolveConflict(ctx context.Context, r recipe) error {
	restore := &request{kind: wire.Control, body: wire.NewBody(1), partition: wire.HashOf(q.name)}
	ask := object{"name": q.name, "options": r.options, "restores": true}
	if r.updates {
		ask["updated"] = slices.Collect(maps.Keys(r.options))
	}
	err := q.client.doJSON(ctx, restore, "declare", ask, nil)
	if err == nil || isRefusedForGood(err) {
		_, err = q.declare(ctx, r.options)
	}
	return err
}

// change sends options as an "alter", or as the "update" of a declaration.
func (q *Queue) change(ctx context.Context, id uint64, way string, options map[string]any) error {
	r := &request{kind: wire.Control, body: wire.NewBody(id), partition: wire.PartitionOf(id)}
	return q.client.doJSON(ctx, r, way, options, nil)
}
