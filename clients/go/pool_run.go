package ringway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"runtime/debug"
	"slices"
	"strconv"
	"time"

	"ringway/internal/wire"
)

// stage is the progress of a run.
type stage int

const (
	stageWaiting  stage = iota // for its payload, its key, a worker, or the server's consent
	stageRunning               // in its handler
	stageSettling              // its outcome is on its way
	stageHeld                  // the server refuses its outcome for now
	stageKept                  // its lease has ended, and its outcome waits for the next delivery
)

// run is a job in a pool. If its lease is lost and the job is delivered again, the run continues
// under the new lease, so that the job does not run twice.
type run struct {
	pool *pool
	id   identity
	// checksum tells it from another job that gets its identity after a start from a backup.
	checksum uint64
	// key is the key, or else the session.
	key string
	// attemptsMax is the limit of the pool, or 0 if the job has its own.
	attemptsMax int
	// timeout is the time limit of the job or of the pool, or 0.
	timeout   time.Duration
	hasCaller bool
	// first is the lease with which it has arrived. It and job are allocated with the run.
	first lease
	job   Job
	// earlier is closed when another job with the same key has ended. It is usually nil.
	earlier <-chan struct{}
	// mayBeLast is true if this attempt can be the last one.
	mayBeLast bool
	// isAcked is true if an ack has the effect of its outcome.
	isAcked bool

	// These fields need the lock of the pool.
	lease *lease
	stage stage
	// worker is the number of its place in the pool, or -1.
	worker int
	// since is when it began to run, or to be kept.
	since   time.Time
	cancel  context.CancelCauseFunc
	outcome outcome
	// isAbandoned is true if its failure was reported while its handler still ran.
	isAbandoned bool
	// ended exists if other runs may wait for the handler, and is closed when that has returned.
	ended chan struct{}
}

// lease is one delivery of a job. Its last three fields need the lock of the pool.
type lease struct {
	delivery *Delivery
	index    int
	feed     *feed

	// announced is true if the server knows that the job has begun.
	announced bool
	renewed   time.Time
	// unused exists after the end of the feed, and is closed to end the renewals.
	unused chan struct{}
}

func (l *lease) record() *Record { return &l.delivery.Messages[l.index] }

func (l *lease) stopRenewals() {
	if l.unused != nil && !isClosed(l.unused) {
		close(l.unused)
	}
}

func (r *run) currentLease() *lease {
	r.pool.mu.Lock()
	defer r.pool.mu.Unlock()
	return r.lease
}

var checksumSeed = maphash.MakeSeed()

func (p *pool) newRun(f *feed, d *Delivery, index int) *run {
	m := &d.Messages[index]
	r := &run{pool: p, id: identity{d.queueID, m.Sequence}, worker: -1}
	r.checksum = maphash.Bytes(checksumSeed, m.Payload)
	r.first = lease{delivery: d, index: index, feed: f, renewed: d.pushed}
	r.lease, r.job = &r.first, Job{Record: *m, run: r}
	r.attemptsMax, r.timeout = p.settings.attemptsMax, p.settings.timeout
	r.mayBeLast = r.attemptsMax == 1 || p.queue.found.Load().DeliveriesMax == 1
	if m.more != nil {
		for tag, value := range wire.Attributes(m.more.attributes) {
			if tag == wire.TagHeader || tag == wire.TagKey || tag == wire.TagBlob {
				r.checksum = 3*r.checksum + maphash.Bytes(checksumSeed, value)
			}
		}
		if r.key = m.Key(); r.key == "" {
			r.key = m.Session()
		}
		if limit, own := m.lookUp(headerAttempts); own {
			r.attemptsMax, r.mayBeLast = 0, len(limit) != 1 || limit[0] == '1'
		}
		if text, own := m.lookUp(headerTimeout); own {
			ms, _ := strconv.ParseUint(string(text), 10, 32) // the server has checked it
			r.timeout = cmp.Or(time.Duration(ms)*time.Millisecond, r.timeout)
		}
		_, r.hasCaller = m.lookUp(headerReplyTo)
		r.job.continuesSession = d.Lease == continuingLease && m.Session() != ""
	}
	r.mayBeLast = r.mayBeLast || m.Deliveries > 1
	return r
}

// acceptLocked makes a new run ready, or gives its lease to an earlier run of the same job.
func (p *pool) acceptLocked(arrived *run) {
	if r := p.runs[arrived.id]; r != nil {
		r.lease.stopRenewals()
		signal(p.changed)
		if r.checksum != arrived.checksum {
			if r.stage == stageKept {
				p.unkeepLocked(slices.Index(p.kept, r))
			}
		} else if r.stage == stageRunning || r.stage > stageRunning && r.outcome.isFinal() {
			if r.lease = arrived.lease; r.stage == stageKept {
				p.unkeepLocked(slices.Index(p.kept, r))
				r.stage = stageSettling
				p.active++
				r.offerLocked()
			}
			return
		}
	}
	if earlier := p.detachedKeys[arrived.key]; earlier != nil {
		arrived.earlier = earlier.ended
	}
	p.runs[arrived.id] = arrived
	p.active++
	p.runners.ready = append(p.runners.ready, arrived)
}

// detachKeyLocked lets later jobs with the key of a running one wait for it.
func (r *run) detachKeyLocked() {
	if r.key == "" {
		return
	}
	if r.ended == nil {
		r.ended = make(chan struct{})
	}
	r.pool.detachedKeys[r.key] = r
}

// forgetLocked ends a run.
func (r *run) forgetLocked() {
	p := r.pool
	r.lease.stopRenewals()
	if p.runs[r.id] == r {
		delete(p.runs, r.id)
	}
	p.active--
	if r.stage == stageHeld || r.lease.feed != p.feed || p.active == 0 && p.taking.Err() != nil {
		signal(p.changed)
	}
}

// startAtOnceLocked returns the context for the handler, or nil if the job needs [run.prepare].
func (r *run) startAtOnceLocked() context.Context {
	p, d := r.pool, r.first.delivery
	if d.hasLong || r.earlier != nil || r.needsConsentLocked() || p.taking.Err() != nil ||
		!r.occupyLocked() {
		return nil
	}
	return r.startLocked(d.pushed)
}

// prepare waits until the job may begin, and returns the context for its handler. It returns nil
// if it has disposed of the job in another way.
func (r *run) prepare() (ctx context.Context) {
	p := r.pool
	var err error
	if d := r.first.delivery; d.hasLong {
		err = d.load(p.taking, &r.job.Record)
	}
	if _, refused := err.(*RefusedError); refused {
		r.conclude(newOutcome(nil, fmt.Errorf("the payload cannot be read: %w", err)))
		return nil
	}
	mayBegin := err == nil
	if mayBegin {
		hasWorker, waited := r.awaitTurn()
		mayBegin = hasWorker && r.begin(waited)
	}
	p.mu.Lock()
	if mayBegin {
		ctx = r.startLocked(time.Now())
	}
	if ctx == nil {
		r.vacateLocked()
	}
	p.mu.Unlock()
	if ctx == nil {
		r.giveBack()
	}
	return ctx
}

var errGoexit = errors.New("the handler has called runtime.Goexit")

// handle runs the handler, and concludes the job however that ends.
func (r *run) handle(ctx context.Context) {
	if r.timeout > 0 {
		var stop context.CancelFunc
		ctx, stop = context.WithTimeoutCause(ctx, r.timeout, ErrJobTimeout)
		defer stop()
		defer time.AfterFunc(r.timeout+timeoutGrace, r.abandon).Stop()
	}
	if r.job.hasIDs() {
		ctx = context.WithValue(ctx, heldInContext{}, &heldJob{identity: r.id})
	}
	failure := errGoexit
	defer func() {
		if value := recover(); value != nil {
			stack := debug.Stack()
			failure = &panicError{value, stack}
			r.pool.logger.Error("ringway: a handler has panicked",
				"sequence", r.id.sequence, "panic", value, "stack", string(stack))
		}
		r.conclude(r.outcomeOf(ctx, failure))
	}()
	failure = r.pool.handler(ctx, &r.job)
}

func (r *run) outcomeOf(ctx context.Context, failure error) outcome {
	if failure == nil {
		return newOutcome(r.job.result, nil)
	}
	cause := context.Cause(ctx)
	if cause != nil && errors.Is(failure, ctx.Err()) {
		failure = fmt.Errorf("%w: %w", cause, failure)
	}
	o := newOutcome(nil, failure)
	if cause == ErrDrainTimeout && o.kind == outcomeFailed && o.delayMS == delayBackoff {
		o.delayMS = 1 // the job is not to blame, so another pool continues at once
	}
	if err := checkVerdict(failure); err != nil {
		r.pool.complain("ringway: a job runs again earlier than its handler has asked",
			"sequence", r.id.sequence, "error", err)
	}
	return o
}

// panicError has its stack in the format %+v.
type panicError struct {
	value any
	stack []byte
}

func (e *panicError) Error() string { return fmt.Sprint("panic: ", e.value) }

func (e *panicError) Format(to fmt.State, _ rune) {
	if fmt.Fprint(to, e.Error()); to.Flag('+') {
		fmt.Fprintf(to, "\n\n%s", e.stack)
	}
}

// awaitTurn gets a worker, unless the job should return to the queue. A job has to wait only after
// a lost connection, or just after the credit was lowered.
func (r *run) awaitTurn() (hasWorker, waited bool) {
	p, awaited := r.pool, r.earlier
	var timeout <-chan time.Time
	for {
		if awaited != nil {
			if !waited {
				timeout, waited = time.After(jobWaitMax), true
			}
			select {
			case <-awaited:
			case <-timeout:
				return false, true
			case <-p.taking.Done():
				return false, true
			}
		}
		p.mu.Lock()
		if hasWorker = r.occupyLocked(); !hasWorker && p.vacated == nil {
			p.vacated = make(chan struct{})
		}
		awaited = p.vacated
		p.mu.Unlock()
		if hasWorker {
			return true, waited
		}
	}
}

// occupyLocked returns true if the run has a worker now.
func (r *run) occupyLocked() bool {
	p := r.pool
	if last := len(p.idle) - 1; r.worker < 0 && last >= 0 {
		r.worker, p.idle = p.idle[last], p.idle[:last]
	}
	return r.worker >= 0
}

func (r *run) vacateLocked() {
	p := r.pool
	if r.worker < 0 {
		return
	}
	p.idle, r.worker = append(p.idle, r.worker), -1
	if p.vacated != nil {
		close(p.vacated)
		p.vacated = nil
	}
	if p.working.Err() != nil {
		signal(p.changed)
	}
}

// needsConsentLocked returns true if the server has to be asked before the job begins. It takes any
// other job of a lost pool for begun, once it knows the pool's workers.
func (r *run) needsConsentLocked() bool {
	p, held := r.pool, &r.first
	return r.mayBeLast || held.feed != p.feed || isClosed(held.feed.conn.closed) ||
		held.delivery.mayBeLost || !p.announced[wire.PartitionOf(held.delivery.lease)]
}

// begin returns true if the job may begin.
func (r *run) begin(late bool) bool {
	p, held := r.pool, &r.first
	p.mu.Lock()
	asks := late || r.needsConsentLocked()
	p.mu.Unlock()
	if p.taking.Err() != nil || !asks {
		return p.taking.Err() == nil
	}
	answer, err := r.announce(p.taking, held, object{"late": late})
	if err != nil {
		p.logger.Debug("ringway: a job cannot begin", "sequence", r.id.sequence, "error", err)
		sleep(p.taking, pauseMax) // it would come back at once
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if held.announced = answer == "noted"; held.announced && held.feed == p.feed {
		p.announced[wire.PartitionOf(held.delivery.lease)] = true
	}
	return held.announced
}

// announce tells the server that the job begins or runs.
func (r *run) announce(ctx context.Context, held *lease, fields object) (answer string, err error) {
	fields["index"], fields["workers"] = held.index, len(r.pool.workers)
	fields["attempts_max"] = r.attemptsMax
	if r.pool.settings.movesSessions {
		fields["moves_sessions"] = true
	}
	_, err = held.delivery.control(ctx, "begin", fields, &answer)
	return answer, err
}

// startLocked returns the context for the handler, or nil if the job was cancelled or delivered
// again meanwhile.
func (r *run) startLocked(now time.Time) (ctx context.Context) {
	p := r.pool
	if p.runs[r.id] != r || p.cancelling[r.id] {
		return nil
	}
	// As a child of p.working it would need that lock twice, so [pool.stopJobs] cancels it.
	if ctx, r.cancel = context.WithCancelCause(p.values); p.working.Err() != nil {
		r.cancel(context.Cause(p.working))
	}
	r.stage, r.since, p.workers[r.worker].run = stageRunning, now, r
	if r.lease.feed != p.feed {
		r.detachKeyLocked()
	}
	return ctx
}

// giveBack returns a job that has not begun, so that its delivery does not count.
func (r *run) giveBack() {
	p, held := r.pool, &r.first
	for {
		ctx, cancel := context.WithTimeout(p.alive, settleTimeout)
		_, err := held.delivery.release(ctx, held.index, 1)
		cancel()
		// At the end of the pool, the job returns with the subscription.
		if err == nil || refusedWith(err, ErrNoSuchQueue) || sleep(p.taking, pauseMax) != nil {
			break
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	r.forgetLocked()
}

// conclude ends the context of the handler, frees the worker, and has the outcome sent.
func (r *run) conclude(o outcome) {
	p := r.pool
	if r.cancel != nil { // only this goroutine changes it
		r.cancel(nil)
	}
	if o.kind == outcomeFailed && !o.isRefusal {
		r.logFailure(o)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if r.cancel = nil; r.worker >= 0 {
		p.workers[r.worker].note(o)
		r.vacateLocked()
	}
	if r.isAbandoned {
		p.abandoned--
		signal(p.changed)
		return
	}
	r.endLocked(o)
}

func (r *run) logFailure(o outcome) {
	job := r.first.record()
	r.pool.logger.Warn("ringway: a job has failed", "sequence", r.id.sequence, "id", job.ID(),
		"attempt", job.Deliveries, "error", string(o.text))
}

// abandon lets a job fail whose handler has ignored the end of its time.
func (r *run) abandon() {
	p := r.pool
	p.mu.Lock()
	runs := r.stage == stageRunning
	o := newOutcome(nil, fmt.Errorf("%w of %v", ErrJobTimeout, r.timeout))
	if runs {
		r.isAbandoned = true
		p.abandoned++
		signal(p.changed)
		p.workers[r.worker].note(o)
		r.vacateLocked()
		r.endLocked(o)
	}
	p.mu.Unlock()
	if runs {
		r.logFailure(o)
		p.complain("ringway: a handler ignores its time limit, and keeps its goroutine",
			"sequence", r.id.sequence)
	}
}

// endLocked frees the key of a run, and has its outcome sent.
func (r *run) endLocked(o outcome) {
	p := r.pool
	if o.kind == outcomeFailed {
		o.deliveriesMax = uint32(r.attemptsMax)
	}
	r.stage, r.outcome = stageSettling, o
	if r.ended != nil {
		close(r.ended)
		if p.detachedKeys[r.key] == r {
			delete(p.detachedKeys, r.key)
		}
	}
	if r.lease.feed != p.feed {
		signal(p.changed)
	}
	r.offerLocked()
}
