package ringway

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"ringway/internal/wire"
)

// recipe has all that is needed to restore a queue.
type recipe struct {
	declared bool
	options  map[string]any
	// extras are the requests that create groups and bindings, without the id in front.
	extras map[extra][]byte
	// deleted is the id of an earlier queue with this name that is known to have been deleted.
	deleted uint64
}

type extra struct {
	kind wire.Kind
	name string
}

func (q *Queue) remember(change func(*recipe)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.recipe.extras == nil {
		q.recipe.options, q.recipe.extras = map[string]any{}, map[extra][]byte{}
	}
	change(&q.recipe)
}

func (q *Queue) isDeclared() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.recipe.declared
}

// revive restores the queue if a restart has lost it. Looking up its name would hide that loss.
func (q *Queue) revive(ctx context.Context) error {
	if q.found.Load() == nil {
		return nil
	}
	_, err := q.do(ctx, request{kind: wire.Describe})
	if refusedWith(err, ErrNoSuchQueue) {
		return nil
	}
	return err
}

// reopen returns the id that follows one which the server has refused.
func (q *Queue) reopen(ctx context.Context, gone *foundQueue) (uint64, error) {
	id, missing := q.open(ctx)
	var saved recipe
	q.remember(func(r *recipe) {
		saved = recipe{r.declared, maps.Clone(r.options), maps.Clone(r.extras), r.deleted}
	})
	if missing != nil && !refusedWith(missing, ErrNoSuchQueue) ||
		id == gone.id || saved.deleted == gone.id {
		return id, missing
	}
	lost, err := q.client.hasRestartedSince(ctx, gone)
	if err != nil {
		return 0, err
	}
	if !lost {
		q.remember(func(r *recipe) { r.deleted = gone.id })
		return id, missing
	}
	// The server would drop the result of a call that is put before its reply queue is back.
	if replies := q.client.replies.queue.Load(); replies != nil && replies != q {
		if err := replies.revive(ctx); err != nil && ctx.Err() != nil {
			return 0, err
		}
	}
	if !saved.declared {
		return id, missing
	}
	restored, err := q.restore(ctx, saved)
	if !refusedWith(err, ErrForbidden, ErrConflict) {
		return restored, err
	}
	if missing == nil || refusedWith(err, ErrConflict) {
		q.client.config.logger.Warn("ringway: after a restart, a queue is not as it was declared",
			"queue", q.name, "error", err)
	}
	return q.open(ctx)
}

// hasRestartedSince returns true if the queues of the server are younger than a description, and
// false if that queue was deleted instead.
func (c *Client) hasRestartedSince(ctx context.Context, found *foundQueue) (bool, error) {
	const uptimeColumn, dataAgeColumn = 25, 30
	if found.view == c.viewNumber() {
		return false, nil
	}
	// The answer is uncertain by the time of its round trip, so a close case is asked again.
	for range uptimeRequestsMax {
		least := time.Since(found.at)
		body, err := c.do(ctx, &request{kind: wire.Stat, body: wire.NewBody(0)})
		if refusedWith(err, ErrForbidden) {
			break // for this user, the new connection is the only sign of a restart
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

// restore declares the queue again, with its groups and bindings. After [ErrConflict], the queue
// has those but other options.
func (q *Queue) restore(ctx context.Context, saved recipe) (uint64, error) {
	id, err := q.declare(ctx, saved.options)
	var conflict error
	if refusedWith(err, ErrConflict) {
		if id, err = q.open(ctx); err == nil {
			conflict = q.replaceDefaults(ctx, id, saved.options)
		}
	}
	for extra, fields := range saved.extras {
		if err == nil {
			r := request{kind: extra.kind, body: wire.NewBody(id), tail: fields}
			if _, err = q.client.do(ctx, &r); refusedWith(err, ErrConflict) {
				conflict, err = err, nil
			}
		}
	}
	if err != nil {
		return 0, err
	}
	return id, conflict
}

// replaceDefaults gives a queue its options back if another program, such as a pool, was the first
// to declare it after the restart, and has chosen no options.
func (q *Queue) replaceDefaults(ctx context.Context, id uint64, options map[string]any) error {
	current, err := q.optionsOf(ctx, id)
	// The defaults are settings of the server. It accepts a declaration with one option only if
	// all other options have them.
	for _, name := range []string{"lease_ms", "messages_max"} {
		if err == nil {
			_, err = q.declare(ctx, object{name: current[name]})
		}
	}
	if refusedWith(err, ErrConflict) {
		return q.explainConflict(ctx, options, err)
	}
	if err != nil {
		return err
	}
	r := &request{kind: wire.Control, body: wire.NewBody(id), partition: wire.PartitionOf(id)}
	return q.client.doJSON(ctx, r, "alter", options, nil)
}

func (q *Queue) optionsOf(ctx context.Context, id uint64) (map[string]json.RawMessage, error) {
	var defined struct{ Options map[string]json.RawMessage }
	r := &request{kind: wire.Control, body: wire.NewBody(id), partition: wire.PartitionOf(id)}
	err := q.client.doJSON(ctx, r, "options", object{}, &defined)
	return defined.Options, err
}

// comparedOptions are those that a declaration does not change, with their usual defaults. They
// serve only to explain a conflict.
var comparedOptions = object{
	"messages_max": 10_000_000, "bytes_max": 1 << 30, "lease_ms": 30_000, "wait_max_ms": 60_000,
	"deliveries_max": 16, "full_policy": "reject", "level": nil, "priority": "strict", "ttl_ms": 0,
	"dead_letter_expired": false, "backoff_ms": 0, "backoff_max_ms": 0, "dedup_ms": 0,
	"dedup_max": 0, "keep_ms": 0, "keep_messages": 0, "keep_bytes": 0, "idle_ms": 0, "spread": 0,
	"spread_order": "relaxed",
}

// explainConflict names the queue and the options in which it differs from a declaration.
func (q *Queue) explainConflict(ctx context.Context, options map[string]any, conflict error) error {
	var current map[string]json.RawMessage
	id, err := q.open(ctx)
	if err == nil {
		current, err = q.optionsOf(ctx, id)
	}
	var differences []string
	for _, name := range slices.Sorted(maps.Keys(comparedOptions)) {
		value, given := options[name]
		if !given {
			value = comparedOptions[name]
		}
		wanted, _ := json.Marshal(value) // the declaration has encoded it before
		if has := string(current[name]); value != nil && has != "" && has != string(wanted) {
			differences = append(differences, fmt.Sprintf("%s %s instead of %s", name, has, wanted))
		}
	}
	if err != nil || len(differences) == 0 {
		return about(conflict, "the queue %q", q.name)
	}
	return refusal(ErrConflict, "the queue %q exists with %s: declare it with its options, or "+
		"change them with Alter", q.name, strings.Join(differences, ", "))
}
