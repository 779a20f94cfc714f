package ringway

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"

	"ringway/internal/wire"
)

// recipe has all that this client has declared about a queue, so that it can be restored.
type recipe struct {
	// declared is true if the client may create the queue.
	declared bool
	options  map[string]any
	// updates is true if the options replace those that another program has chosen.
	updates bool
	// extras are the requests that complete the queue, without the id in front.
	extras map[extra][]byte
	// deleted is the id of an earlier queue with this name that is known to have been deleted.
	deleted uint64
}

type extra struct {
	kind extraKind
	name string
}

// extraKind is also the order of restoring. Bindings and schedules bring messages, so they are
// last.
type extraKind int

const (
	extraGroup extraKind = iota
	extraDeletedGroup
	extraDefinition
	extraBinding
	extraSchedule
)

var extraKinds = [...]struct {
	request wire.Kind
	noun    string
}{
	extraGroup:        {wire.Group, "group"},
	extraDeletedGroup: {wire.Group, "deletion of the group"},
	extraDefinition:   {wire.Workflow, "workflow"},
	extraBinding:      {wire.Bind, "binding"},
	extraSchedule:     {wire.Control, "schedule"},
}

func (q *Queue) remember(change func(*recipe)) {
	q.mu.Lock()
	if q.recipe.extras == nil {
		q.recipe.options, q.recipe.extras = map[string]any{}, map[extra][]byte{}
	}
	change(&q.recipe)
	q.mu.Unlock()
	signal(q.client.checkConnection)
}

// keep remembers an extra, or forgets it if it is not wanted.
func (q *Queue) keep(it extra, fields []byte, wanted bool) {
	q.remember(func(r *recipe) {
		if delete(r.extras, it); wanted {
			r.extras[it] = fields
		}
	})
}

// keepJSON is like keep for a request of [Queue.doJSON].
func (q *Queue) keepJSON(it extra, field string, value any, wanted bool) {
	fields, _ := json.Marshal(object{field: value}) // the request has encoded it before
	q.keep(it, fields, wanted)
}

// mayBeRemoved returns true unless the server has refused to remove something that exists.
func mayBeRemoved(err error) bool {
	_, isRefused := err.(*RefusedError)
	return !isRefused || refusedWith(err, ErrNoSuchGroup, ErrNoSuchSchedule)
}

func (q *Queue) savedRecipe() recipe {
	q.mu.Lock()
	defer q.mu.Unlock()
	r := &q.recipe
	return recipe{r.declared, maps.Clone(r.options), r.updates, maps.Clone(r.extras), r.deleted}
}

// hasRecipe returns true if there is anything to restore.
func (q *Queue) hasRecipe() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	found, r := q.found.Load(), &q.recipe
	return found != nil && found.id != r.deleted &&
		(r.declared || len(r.options) > 0 || len(r.extras) > 0)
}

// replay sends the extras to the queue with this id. It logs and skips those that are refused.
func (q *Queue) replay(ctx context.Context, id uint64, extras map[extra][]byte) error {
	byKind := func(a, b extra) int { return cmp.Compare(a.kind, b.kind) }
	for _, it := range slices.SortedFunc(maps.Keys(extras), byKind) {
		r := request{
			kind: extraKinds[it.kind].request, body: wire.NewBody(id), tail: extras[it],
			partition: wire.PartitionOf(id),
		}
		var err error
		if it.kind == extraGroup {
			err = q.replayGroup(ctx, id, it.name, r)
		} else if isSet, failure := q.hasExtra(ctx, it, r); isSet || failure != nil {
			err = failure
		} else {
			_, err = q.client.do(ctx, &r)
		}
		if err == nil || it.kind == extraDeletedGroup && refusedWith(err, ErrNoSuchGroup) {
			continue
		}
		if !isRefusedForGood(err) {
			return err
		}
		q.warnOfDifference(about(err, "the %s %q", extraKinds[it.kind].noun, it.name))
	}
	return nil
}

// hasExtra returns true if a schedule or definition exists, since another program may have set a
// newer one. It changes a copy of the extra's request into a question.
func (q *Queue) hasExtra(ctx context.Context, it extra, r request) (isSet bool, err error) {
	switch it.kind {
	case extraSchedule:
		var page struct{ Schedules []struct{} }
		err = q.client.doJSON(ctx, &r, "schedules", object{"name": it.name}, &page)
		isSet = len(page.Schedules) > 0
	case extraDefinition:
		err = q.client.doJSON(ctx, &r, "definition", object{}, nil)
		isSet = err == nil
	}
	if refusedWith(err, ErrConflict, ErrForbidden) {
		return false, nil
	}
	return isSet, err
}

// replayGroup creates a group, and warns if other groups have finished messages before that.
func (q *Queue) replayGroup(ctx context.Context, id uint64, name string, create request) error {
	body, err := q.client.do(ctx, &create)
	if err != nil {
		return err
	}
	if len(body) < 5 || body[4] == 0 {
		return nil // another program has created it, and could warn
	}
	stat := request{kind: wire.Stat, body: wire.NewBody(id), partition: create.partition}
	stats, err := parseStats(q.client.do(ctx, &stat))
	// The new group needs every message that is stored, so the remaining puts were too early.
	missed := min(stats.Puts-min(stats.Messages, stats.Puts), stats.Acks+stats.DeadLettered)
	if err == nil && missed > 0 {
		q.client.config.logger.Warn("ringway: a group has missed messages that other groups "+
			"have finished before it was restored",
			"queue", q.name, "group", name, "missed", missed)
	}
	return nil
}

func (q *Queue) warnOfDifference(err error) {
	q.client.config.logger.Warn("ringway: a restored queue is not as it was declared",
		"queue", q.name, "error", err)
}

// isRefusedForGood returns true if repeating a request about a queue that exists cannot help.
func isRefusedForGood(err error) bool {
	refused, ok := err.(*RefusedError)
	return ok && refused.Code != ErrNoSuchQueue && refused.Code.RetryAfter() == 0
}
