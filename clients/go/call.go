package ringway

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"ringway/internal/wire"
)

// JobFailedError is the error of a call whose job has ended without a result.
type JobFailedError struct {
	// Reason is the last error of the job, or says how else it has ended.
	Reason string
}

// Error returns the reason.
func (e *JobFailedError) Error() string { return "ringway: the job has failed: " + e.Reason }

// Call puts a job and waits for its result. If the job fails for good, the error is a
// [JobFailedError].
//
// A job that no worker has begun when the context or the program ends never runs. It gets an id
// unless it has a [JobID]. An error of the context does not say whether the job has run. An error
// of the handler ends the call, unless [AttemptsMax], the pool or the queue allow more attempts.
//
// In the queue of a workflow, the end of the context cancels the instance: steps that have begun
// run to their end, and no other step begins. An instance of [Workflow.Start] outlives its caller.
//
// A call whose [DedupID] is a repeat fails with [ErrConflict]. If a restart has lost the job, the
// error matches [ErrOutcomeUnknown] and [ErrNoSuchQueue]. A lost reply to the put is handled as in
// [Queue.Put], so it never stores the job twice.
func (q *Queue) Call(ctx context.Context, payload []byte, options ...PutOption) ([]byte, error) {
	return q.CallWithParts(ctx, payload, nil, options...)
}

// CallWithProgress is like [Queue.CallWithParts], for a function that needs only the bytes.
func (q *Queue) CallWithProgress(
	ctx context.Context, payload []byte, progress func(message []byte), options ...PutOption,
) ([]byte, error) {
	if progress == nil {
		return q.Call(ctx, payload, options...)
	}
	return q.CallWithParts(ctx, payload, func(it Part) { progress(it.Payload) }, options...)
}

// Part is what a job has sent with [Job.Progress].
type Part struct {
	// Payload has the bytes.
	Payload []byte
	// Attempt is that of the job, from 1. A further attempt sends its progress anew.
	Attempt int
}

// CallWithParts is like [Queue.Call], and passes each [Job.Progress] to a function in the goroutine
// of the caller. The call fails with [ErrTooLarge] if 64 MiB wait for that function.
func (q *Queue) CallWithParts(
	ctx context.Context, payload []byte, progress func(Part), options ...PutOption,
) ([]byte, error) {
	found, err := q.find(ctx, nil)
	if err != nil {
		return nil, err
	}
	c, err := beginCall(ctx, q.client, progress != nil)
	if refusedWith(err, ErrForbidden) {
		err = about(err, "a call needs the permissions to take from and to administer "+
			"ringway-replies, where its result arrives")
	}
	if err != nil {
		return nil, err
	}
	job := &callJob{queue: q, found: found, call: c}
	defer func() {
		if ctx.Err() == nil || isClosed(c.done) || !job.withdraw(ctx.Err()) {
			c.end()
		}
	}()
	if err := job.put(ctx, payload, options); err != nil {
		return nil, err
	}
	for {
		select {
		case <-c.progressed:
			c.passParts(progress)
		case <-c.done:
			c.passParts(progress)
			return c.result, c.err
		case <-c.restarted:
			if err := job.checkLost(ctx); err != nil && !isClosed(c.done) {
				return nil, err
			}
		case <-ctx.Done():
			return nil, q.client.contextError(ctx)
		case <-q.client.ctx.Done():
			return nil, outcomeUnknown(ErrClosed)
		}
	}
}

// call waits for its answer. Its result belongs to the receiver until done is closed.
type call struct {
	replies              *replyQueue
	replyTo, correlation string
	// parts wait for the caller, and need the lock of replies. progressed is nil if it wants none.
	parts      []Part
	partBytes  int
	progressed chan struct{}
	done       chan struct{}
	result     []byte
	err        error
	// restarted is signalled when the server has lost the reply queue.
	restarted chan struct{}
}

// replyQueue gets the answers to all calls of a client, from the first call on. If its Raft group
// loses its majority, later calls get another one.
type replyQueue struct {
	// queue is nil until it has been declared.
	queue atomic.Pointer[Queue]

	mu    sync.Mutex
	name  string
	calls map[string]*call
	count uint64
	// state is replaced for each attempt to subscribe.
	state *replyState
}

// replyState has the outcome of an attempt to subscribe, when ready is closed.
type replyState struct {
	ready chan struct{}
	feed  *feed
	err   error
}

// replyQueue returns the queue for the answers to new calls.
func (c *Client) replyQueue() *replyQueue {
	if c.replies.Load() == nil {
		c.replies.CompareAndSwap(nil, &replyQueue{})
	}
	return c.replies.Load()
}

// beginCall registers a call, and waits until the queue for its answer exists.
func beginCall(ctx context.Context, client *Client, hasProgress bool) (*call, error) {
	for retry := client.newRetry(); ; {
		r := client.replyQueue()
		r.mu.Lock()
		if r.state == nil {
			r.name, r.calls = "ringway-replies/go-"+randomName(), map[string]*call{}
			r.state = &replyState{ready: make(chan struct{})}
			client.spawn(func() { r.run(client) })
		}
		state := r.state
		r.mu.Unlock()
		select {
		case <-state.ready:
		case <-ctx.Done():
			return nil, client.contextError(ctx)
		case <-client.ctx.Done():
			return nil, ErrClosed
		}
		err := state.err
		if err == nil && isClosed(state.feed.conn.closed) {
			err = &lostError{cause: state.feed.conn.err}
		}
		if isTransient(err) {
			if err = retry.pause(ctx, err); err == nil {
				continue
			}
		}
		if err != nil {
			return nil, err
		}
		return r.add(hasProgress), nil
	}
}

func (r *replyQueue) add(hasProgress bool) *call {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.count++
	c := &call{replies: r, replyTo: r.name, correlation: strconv.FormatUint(r.count, 36)}
	c.done, c.restarted = make(chan struct{}), make(chan struct{}, 1)
	if hasProgress {
		c.progressed = make(chan struct{}, 1)
	}
	r.calls[c.correlation] = c
	return c
}

// addPart returns false if too many wait already.
func (c *call) addPart(m *Record) bool {
	if c.progressed == nil {
		return true
	}
	attempt, _ := strconv.Atoi(m.Header(headerAttempt))
	c.replies.mu.Lock()
	defer c.replies.mu.Unlock()
	c.parts = append(c.parts, Part{slices.Clone(m.Payload), max(attempt, 1)})
	c.partBytes += len(m.Payload) + 32
	signal(c.progressed)
	return c.partBytes <= answerBytesMax
}

func (c *call) passParts(progress func(Part)) {
	c.replies.mu.Lock()
	parts := c.parts
	c.parts, c.partBytes = nil, 0
	c.replies.mu.Unlock()
	for _, part := range parts {
		progress(part)
	}
}

func (c *call) end() {
	c.replies.mu.Lock()
	defer c.replies.mu.Unlock()
	delete(c.replies.calls, c.correlation)
}

func (r *replyQueue) noteRestart() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.calls {
		signal(c.restarted)
	}
}

// run receives answers until the client is closed, or may not have a reply queue.
func (r *replyQueue) run(client *Client) {
	r.mu.Lock()
	name, state := r.name, r.state
	r.mu.Unlock()
	in := answers{replies: r}
	for ctx := context.WithValue(client.ctx, hasChoice{}, true); ctx.Err() == nil; {
		var q *Queue
		q, state.err = client.Declare(ctx, name, QueueIdle(replyQueueIdle), QueueDeliveriesMax(0))
		if state.err == nil {
			r.queue.Store(q)
			settings := feedSettings{credit: replyCredit, creditMax: replyCredit}
			state.feed, state.err = q.openFeed(ctx, settings)
		}
		if ctx.Err() != nil {
			return
		}
		isAbsent := refusedWith(state.err, ErrDraining)
		if isAbsent {
			client.replies.CompareAndSwap(r, &replyQueue{})
		}
		close(state.ready)
		if state.err == nil {
			err := in.receive(ctx, state.feed)
			client.config.logger.Debug("ringway: the reply queue is lost", "error", err)
			state.feed.close()
		} else {
			r.mu.Lock()
			givesUp := len(r.calls) == 0 && (isAbsent || !isTransient(state.err))
			if givesUp {
				r.state = nil // the next call begins anew
			}
			r.mu.Unlock()
			if givesUp || sleep(ctx, pauseMax) != nil {
				return
			}
		}
		state = &replyState{ready: make(chan struct{})}
		r.mu.Lock()
		r.state = state
		r.mu.Unlock()
	}
}

// answers passes each message of a reply queue on once, and in the order of their sequences. The
// parts of a long result have no numbers of their own.
type answers struct {
	replies *replyQueue
	queueID uint64
	next    uint64
}

func (a *answers) receive(ctx context.Context, f *feed) error {
	if a.queueID != f.queueID {
		if a.queueID != 0 {
			a.replies.noteRestart()
		}
		a.queueID, a.next = f.queueID, 0
	}
	for {
		d, err := f.next(ctx)
		if err != nil {
			return err
		}
		for i := range d.Messages {
			if err := a.accept(ctx, d, &d.Messages[i]); err != nil {
				return err
			}
		}
		// A message whose acknowledgement is lost comes again, and is then skipped.
		ack := d.request(wire.Ack, d.fields(delayBackoff, []span{{0, len(d.Messages)}}))
		if err := f.conn.send(ctx, ack, func(reply) {}); err != nil {
			return err
		}
	}
}

func (a *answers) accept(ctx context.Context, d *Delivery, m *Record) error {
	// Answers of other programs can have priorities, and so sequences in another range.
	if m.Priority() > 0 {
		return a.pass(ctx, d, m)
	}
	if m.Sequence > a.next {
		if err := a.fillGap(ctx, d, m.Sequence); err != nil {
			return err
		}
	}
	if m.Sequence < a.next {
		return nil
	}
	err := a.pass(ctx, d, m)
	if err == nil {
		a.next = m.Sequence + 1
	}
	return err
}

// fillGap reads the messages that were pushed to an earlier connection and have not arrived. They
// can change from leased to ready and back meanwhile.
func (a *answers) fillGap(ctx context.Context, d *Delivery, end uint64) error {
	missing := map[uint64]*Record{}
	for _, state := range []MessageState{MessageLeased, MessageReady, MessageLeased} {
		for it, err := range d.queue.Browse(ctx, state) {
			if err != nil {
				return err
			}
			if it.Sequence >= a.next && it.Sequence < end {
				missing[it.Sequence] = &it.Record
			}
		}
	}
	for _, sequence := range slices.Sorted(maps.Keys(missing)) {
		if err := a.pass(ctx, d, missing[sequence]); err != nil {
			return err
		}
		a.next = sequence + 1
	}
	return nil
}

// pass gives a message to its call, unless that has ended.
func (a *answers) pass(ctx context.Context, d *Delivery, m *Record) error {
	a.replies.mu.Lock()
	c := a.replies.calls[m.Header(headerCorrelation)]
	a.replies.mu.Unlock()
	if c == nil || isClosed(c.done) {
		return nil
	}
	err := d.load(ctx, m)
	if _, refused := err.(*RefusedError); err != nil && !refused {
		return err
	}
	switch part := m.Header(headerPart); {
	case err != nil:
		c.result, c.err = nil, err
	case part == "progress":
		if c.addPart(m) {
			return nil
		}
		c.result, c.err = nil, refusal(ErrTooLarge, "the progress arrives faster than it is read")
	case part == "failed":
		c.result, c.err = nil, &JobFailedError{string(m.Payload)}
	case len(c.result) > answerBytesMax:
		c.result, c.err = nil, refusal(ErrTooLarge, "the result has over %d bytes", answerBytesMax)
	default:
		if c.result = append(c.result, m.Payload...); part == "more" {
			return nil
		}
	}
	close(c.done)
	return nil
}
