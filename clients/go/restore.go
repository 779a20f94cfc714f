package ringway

import (
	"context"
	"maps"
	"slices"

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
	saved := q.savedRecipe()
	lost := saved.deleted != gone.id && q.client.hasRestartedSince(gone)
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
func (c *Client) hasRestartedSince(found *foundQueue) bool {
	view, dataset := c.latestView()
	return found.view != view && found.dataset != dataset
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
