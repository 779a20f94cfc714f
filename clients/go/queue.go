package ringway

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"ringway/internal/wire"
)

// Queue is the handle of a queue with a name. It is safe for concurrent use.
//
// If a restart of the server has lost a queue that this client has declared, the client declares it
// again as soon as the server is back, with the options, groups, bindings, schedules and workflow
// that it has set. A pause is not repeated. If another program was faster and has created the queue
// without options, it gets its options back. A queue that was deleted is not restored, except that
// one with [QueueIdle] is when it is used again.
type Queue struct {
	client *Client
	name   string
	// found is nil until the queue has been looked up.
	found atomic.Pointer[foundQueue]
	// finding has one slot, so that callers wait for one look-up.
	finding    chan struct{}
	refreshing atomic.Bool
	gatherer   gatherer
	lane       lane
	// turn chooses the part of a spread queue for the next put.
	turn atomic.Uint64
	// lastLease is that of the latest take, which names the part that has had messages.
	// lastPriority is that of its messages.
	lastLease, lastPriority atomic.Uint64

	mu     sync.Mutex
	recipe recipe
}

// foundQueue is what the server has said about a queue.
type foundQueue struct {
	wire.Description
	id uint64
	// view and at say when that was.
	view uint64
	at   time.Time
	// dataset is that of the view: see [wire.Greeting.Dataset].
	dataset uint64
	// producers has one for each part if the queue has deduplication.
	producers []*producer
	// groups has the numbers of groups by their names.
	groups *sync.Map
	// holding is nil unless the queue holds puts.
	holding *holding
}

// producer numbers batches, so that the queue recognizes a repeat.
type producer struct {
	id   uint64
	next atomic.Uint64
}

// Queue returns the handle of a queue without asking the server. The first request looks it up.
func (c *Client) Queue(name string) *Queue {
	c.mu.Lock()
	defer c.mu.Unlock()
	q := c.queues[name]
	if q == nil {
		// The name may be a small part of a long text.
		q = &Queue{client: c, name: strings.Clone(name), finding: make(chan struct{}, 1)}
		if len(name) <= nameBytesMax {
			c.makeRoomLocked()
			c.queues[q.name] = q
		}
	}
	return q
}

// makeRoomLocked forgets a handle if there are too many, if possible one without a declaration to
// restore. That handle keeps working.
func (c *Client) makeRoomLocked() {
	if len(c.queues) < queueHandlesMax {
		return
	}
	spared := 0
	for name, q := range c.queues {
		if spared++; spared > sparedHandlesMax || !q.hasRecipe() {
			delete(c.queues, name)
			return
		}
	}
}

// Open returns a queue that exists, or [ErrNoSuchQueue].
func (c *Client) Open(ctx context.Context, name string) (*Queue, error) {
	q := c.Queue(name)
	if err := q.revive(ctx); err != nil && !refusedWith(err, ErrNoSuchQueue) {
		return nil, err
	}
	id, err := q.open(ctx)
	if err == nil {
		_, err = q.describe(ctx, id)
	}
	if err != nil {
		return nil, err
	}
	return q, nil
}

// Declare creates a queue, or finds it. If an existing queue has another value for one of the given
// options, the error is [ErrConflict], unless [QueueUpdate] changes it. The options of job control,
// such as [QueueRate], are changed unless the queue has the setting "strict_declare".
func (c *Client) Declare(ctx context.Context, name string, options ...QueueOption) (*Queue, error) {
	values, err := optionValues(options)
	if err != nil {
		return nil, err
	}
	updates := values[updateOption] == true
	delete(values, updateOption)
	q := c.Queue(name)
	if err := q.revive(ctx); err != nil && !refusedWith(err, ErrNoSuchQueue) {
		return nil, err
	}
	id, err := q.declare(ctx, values)
	if updates && refusedWith(err, ErrConflict) {
		if id, err = q.declare(ctx, nil); err == nil {
			err = q.change(ctx, id, "update", values)
		}
	}
	before := q.found.Load()
	isReplaced := before != nil && before.id != id
	if err == nil && isReplaced {
		err = q.replay(ctx, id, q.savedRecipe().extras)
	}
	if err == nil {
		_, err = q.describe(ctx, id)
	} else if refusedWith(err, ErrConflict) {
		err = about(err, "declaring %q", q.name)
	} else if refusedWith(err, ErrForbidden) {
		err = q.named(err)
	}
	if err != nil {
		return nil, err
	}
	q.remember(func(r *recipe) {
		if isReplaced && len(values) > 0 {
			r.options, r.updates = values, false
		}
		r.declared, r.updates = true, r.updates || updates
		maps.Copy(r.options, values)
	})
	return q, nil
}

// Name returns the name of the queue.
func (q *Queue) Name() string { return q.name }

func (q *Queue) open(ctx context.Context) (uint64, error) {
	r := &request{kind: wire.Open, body: []byte(q.name), partition: wire.HashOf(q.name)}
	id, err := parseNumber(q.client.do(ctx, r))
	return id, q.named(err)
}

// named puts the name of the queue into the error that it is forbidden or does not exist.
func (q *Queue) named(err error) error {
	if refusedWith(err, ErrForbidden) {
		return about(err, "the queue %q", q.name)
	}
	if !refusedWith(err, ErrNoSuchQueue) {
		return err
	}
	if workflow, is := strings.CutSuffix(q.name, workflowSuffix); is {
		return refusal(ErrNoSuchQueue, "there is no workflow %q: define it first", workflow)
	}
	return refusal(ErrNoSuchQueue, "there is no queue %q: declare it first", q.name)
}

func (q *Queue) declare(ctx context.Context, options map[string]any) (uint64, error) {
	if err := checkName(q.name); err != nil {
		return 0, err
	}
	r := &request{kind: wire.Declare, partition: wire.HashOf(q.name)}
	if len(options) == 0 {
		r.body = wire.Body{0, uint8(len(q.name))}.Zeros(98).Text(q.name)
		return parseNumber(q.client.do(ctx, r))
	}
	r.kind, r.body = wire.Control, wire.NewBody(1)
	var declared struct{ Queue uint64 }
	err := q.client.doJSON(ctx, r, "declare", object{"name": q.name, "options": options}, &declared)
	return declared.Queue, err
}

// describe asks for the options of the queue with this id, and makes it the queue of the handle.
func (q *Queue) describe(ctx context.Context, id uint64) (*foundQueue, error) {
	r := &request{kind: wire.Describe, body: wire.NewBody(id), partition: wire.PartitionOf(id)}
	body, err := q.client.do(ctx, r)
	if err != nil {
		return nil, err
	}
	found := &foundQueue{id: id, at: time.Now(), groups: &sync.Map{}}
	found.view, found.dataset = q.client.latestView()
	if found.Description, err = wire.ParseDescription(body); err != nil {
		return nil, err
	}
	if before := q.found.Load(); before != nil && before.id == id && before.Parts == found.Parts {
		found.producers, found.groups = before.producers, before.groups
		found.holding = before.holding
	}
	if !found.Holds {
		found.holding = nil
	} else if found.holding == nil {
		found.holding = newHolding(found.Parts)
	}
	for found.DedupMS > 0 && uint64(len(found.producers)) < found.Parts {
		if id := rand.Uint64(); wire.PartOf(id, found.Parts) == uint64(len(found.producers)) {
			found.producers = append(found.producers, &producer{id: id})
		}
	}
	q.found.Store(found)
	return found, nil
}

// latestView returns the number and the dataset of the latest view. There has to be one.
func (c *Client) latestView() (number, dataset uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.views, c.known.Dataset()
}

// refresh lets a busy producer notice changed options, without delaying its puts.
func (q *Queue) refresh(found *foundQueue) {
	if time.Since(found.at) < descriptionAgeMax || q.refreshing.Swap(true) {
		return
	}
	q.client.spawn(func() {
		defer q.refreshing.Store(false)
		if _, err := q.describe(q.client.ctx, found.id); err != nil {
			sleep(q.client.ctx, descriptionAgeMax) // the puts report the error
		}
	})
}

// find returns the queue. If the server has refused an earlier one, that is passed as gone.
func (q *Queue) find(ctx context.Context, gone *foundQueue) (*foundQueue, error) {
	return q.lookUp(ctx, gone, true)
}

// lookUp is like find. It restores a queue that was deleted for being idle only if it is needed.
func (q *Queue) lookUp(ctx context.Context, gone *foundQueue, needed bool) (*foundQueue, error) {
	current := func() *foundQueue {
		if found := q.found.Load(); found != nil && (gone == nil || found.id != gone.id) {
			return found
		}
		return nil
	}
	if found := current(); found != nil {
		return found, nil
	}
	select {
	case q.finding <- struct{}{}:
		defer func() { <-q.finding }()
	case <-ctx.Done():
		return nil, q.client.contextError(ctx)
	}
	if found := current(); found != nil {
		return found, nil
	}
	var id uint64
	var err error
	if gone == nil {
		id, err = q.open(ctx)
	} else {
		id, err = q.reopen(ctx, gone, needed)
	}
	if err != nil {
		return nil, err
	}
	return q.describe(ctx, id)
}

// with runs a function with the queue, and once more if the queue has got another id.
func with[T any](ctx context.Context, q *Queue, run func(*foundQueue) (T, error)) (T, error) {
	var result T
	found, err := q.find(ctx, nil)
	if err != nil {
		return result, err
	}
	if result, err = run(found); !refusedWith(err, ErrNoSuchQueue) {
		return result, q.named(err)
	}
	if found, err = q.find(ctx, found); err != nil {
		return result, err
	}
	if result, err = run(found); refusedWith(err, ErrNoSuchQueue, ErrForbidden) {
		err = about(err, "a request about the queue %q", q.name)
	}
	return result, err
}

// do sends a request whose body is the id of the queue and then the tail.
func (q *Queue) do(ctx context.Context, r request) ([]byte, error) {
	return with(ctx, q, func(found *foundQueue) ([]byte, error) {
		r.body, r.partition = wire.NewBody(found.id), wire.PartitionOf(found.id)
		return q.client.do(ctx, &r)
	})
}

// object is an object of JSON.
type object = map[string]any

// doJSON sends a request of job control or of a workflow about the queue.
func (q *Queue) doJSON(ctx context.Context, r request, field string, value, answer any) error {
	_, err := with(ctx, q, func(found *foundQueue) (struct{}, error) {
		r.body, r.partition = wire.NewBody(found.id), wire.PartitionOf(found.id)
		return struct{}{}, q.client.doJSON(ctx, &r, field, value, answer)
	})
	return err
}

// control sends a request of job control that may be repeated.
func (q *Queue) control(ctx context.Context, field string, value, answer any) error {
	return q.doJSON(ctx, request{kind: wire.Control}, field, value, answer)
}

// doJSON sends an object with one field as the tail of a request. It decodes the reply into answer,
// unless that is nil.
func (c *Client) doJSON(ctx context.Context, r *request, field string, value, answer any) error {
	err := checkTexts(field, value)
	if err != nil {
		return err
	}
	if r.tail, err = json.Marshal(object{field: value}); err != nil {
		return refusal(ErrInvalidOption, "%v", err)
	}
	body, err := c.do(ctx, r)
	if err != nil || answer == nil {
		return err
	}
	if err := json.Unmarshal(body, answer); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return nil
}

// checkTexts refuses invalid UTF-8. JSON would replace it, and so merge different ids.
func checkTexts(field string, value any) error {
	switch value := value.(type) {
	case string:
		if !utf8.ValidString(value) {
			return refusal(ErrInvalidOption, "%s: %.100q is not valid UTF-8", field, value)
		}
	case object:
		for name, inner := range value {
			if err := checkTexts(name, inner); err != nil {
				return err
			}
		}
	}
	return nil
}

func parseNumber(body []byte, err error) (uint64, error) {
	if err != nil {
		return 0, err
	}
	return wire.ParseNumber(body)
}

// checkName checks that the length of a name fits its field. The server checks the rest.
func checkName(name string) error {
	if name == "" || len(name) > nameBytesMax {
		return refusal(ErrInvalidName, "a name has 1 to %d bytes, and this one has %d",
			nameBytesMax, len(name))
	}
	return nil
}

// QueueEntry is a queue in the result of [Client.Queues].
type QueueEntry struct {
	Name          string
	Ready, Leased uint64
}

// Queues lists the queues whose names begin with a prefix, in the order of their names.
func (c *Client) Queues(ctx context.Context, prefix string) ([]QueueEntry, error) {
	queues := map[string]QueueEntry{}
	for cursor, more := uint64(0), true; more; more = cursor != 0 {
		fields := wire.NewBody(cursor).U32(pageEntriesMax).Text(prefix)
		body, err := c.do(ctx, &request{kind: wire.List, body: fields})
		if err != nil {
			return nil, err
		}
		r := wire.NewReader(body)
		cursor = r.U64()
		for range r.Count(r.U32(), 25) {
			// A spread queue has an entry for each part.
			_, ready, leased, name := r.U64(), r.U64(), r.U64(), r.Text()
			sum := queues[name]
			queues[name] = QueueEntry{name, sum.Ready + ready, sum.Leased + leased}
		}
		if r.Err() != nil {
			return nil, r.Err()
		}
	}
	byName := func(a, b QueueEntry) int { return strings.Compare(a.Name, b.Name) }
	return slices.SortedFunc(maps.Values(queues), byName), nil
}
