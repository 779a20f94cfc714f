package ringway

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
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
	// key is the key, or else the session.
	key string
	// attemptsMax is the limit of the pool, or 0 if the job has its own.
	attemptsMax int
	// ended is closed when the handler has returned.
	ended chan struct{}

	// These fields need the lock of the pool.
	lease *lease
	stage stage
	// since is when it began to run, or to be kept.
	since   time.Time
	cancel  context.CancelCauseFunc
	outcome outcome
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

// acceptLocked starts a run for a delivered job, or gives its lease to an earlier run.
func (p *pool) acceptLocked(held *lease) {
	m := held.record()
	id := identity{held.delivery.queueID, m.Sequence}
	if r := p.runs[id]; r != nil {
		r.lease.stopRenewals()
		signal(p.changed)
		if r.stage == stageRunning || r.stage > stageRunning && r.outcome.isFinal() {
			if r.lease = held; r.stage == stageKept {
				p.unkeepLocked(slices.Index(p.kept, r))
				r.stage = stageSettling
				p.activateLocked(r.settle)
			}
			return
		}
	}
	r := &run{pool: p, id: id, key: m.Key(), lease: held, ended: make(chan struct{})}
	if r.key == "" {
		r.key = m.Session()
	}
	if _, own := m.lookUp(headerAttempts); !own {
		r.attemptsMax = p.settings.attemptsMax
	}
	p.runs[id] = r
	earlier := p.detachedKeys[r.key]
	p.activateLocked(func() { r.work(held, earlier) })
}

// activateLocked starts the goroutine of a run, which a drain waits for.
func (p *pool) activateLocked(work func()) {
	p.active++
	p.spawn(func() {
		defer func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			if p.active--; p.active == 0 && p.taking.Err() != nil {
				signal(p.changed)
			}
		}()
		work()
	})
}

// forgetLocked ends a run.
func (r *run) forgetLocked() {
	p := r.pool
	r.lease.stopRenewals()
	if p.runs[r.id] == r {
		delete(p.runs, r.id)
	}
	if r.stage == stageHeld || r.lease.feed != p.feed {
		signal(p.changed)
	}
}

// work is the whole life of a run. earlier is a job with the same key that may still be running.
func (r *run) work(held *lease, earlier *run) {
	p, job := r.pool, &Job{Record: *held.record(), run: r}
	if held.delivery.hasLong {
		err := held.delivery.load(p.taking, &job.Record)
		if _, refused := err.(*RefusedError); refused {
			r.conclude(-1, newOutcome(nil, fmt.Errorf("the payload cannot be read: %w", err)))
			return
		} else if err != nil {
			r.giveBack(held)
			return
		}
	}
	number, waited := r.awaitTurn(earlier)
	if number < 0 {
		r.giveBack(held)
		return
	}
	ctx, cancel := context.WithCancelCause(p.working)
	defer cancel(nil)
	if !r.begin(held, waited) || !r.start(number, cancel) {
		p.idle <- number
		r.giveBack(held)
		return
	}
	failure := errors.New("the handler has called runtime.Goexit")
	defer func() {
		if value := recover(); value != nil {
			stack := debug.Stack()
			failure = &panicError{value, stack}
			p.logger.Error("ringway: a handler has panicked",
				"sequence", r.id.sequence, "panic", value, "stack", string(stack))
		}
		if cause := context.Cause(ctx); cause != nil && errors.Is(failure, context.Canceled) {
			failure = fmt.Errorf("%w: %w", cause, failure)
		}
		o := newOutcome(job.result, failure)
		drained := context.Cause(ctx) == ErrDrainTimeout
		if drained && o.kind == outcomeFailed && o.delayMS == delayBackoff {
			o.delayMS = 1 // the job is not to blame, so another pool continues at once
		}
		if err := checkVerdict(failure); err != nil {
			p.complain("ringway: a job runs again earlier than its handler has asked",
				"sequence", r.id.sequence, "error", err)
		}
		cancel(nil)
		r.conclude(number, o)
	}()
	failure = p.handler(ctx, job)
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

// awaitTurn returns the number of a worker, or -1 if the job should return to the queue. A job has
// to wait only after a lost connection, or just after the credit was lowered.
func (r *run) awaitTurn(earlier *run) (number int, waited bool) {
	p := r.pool
	if earlier == nil {
		select {
		case number = <-p.idle:
			return number, false
		default:
		}
	}
	ctx, cancel := context.WithTimeout(p.taking, jobWaitMax)
	defer cancel()
	if earlier != nil {
		select {
		case <-earlier.ended:
		case <-ctx.Done():
			return -1, true
		}
	}
	select {
	case number = <-p.idle:
		return number, true
	case <-ctx.Done():
		return -1, true
	}
}

// begin returns true if the job may begin. It asks the server if this attempt can be the last one.
// The server takes any other job of a lost pool for begun, once it knows the pool's workers.
func (r *run) begin(held *lease, late bool) bool {
	p, m, partition := r.pool, held.record(), wire.PartitionOf(held.delivery.lease)
	mayBeLast := m.Deliveries > 1 || r.attemptsMax == 1 || p.queue.found.Load().DeliveriesMax == 1
	if limit, own := m.lookUp(headerAttempts); own {
		mayBeLast = m.Deliveries > 1 || len(limit) != 1 || limit[0] == '1'
	}
	p.mu.Lock()
	known := held.feed == p.feed && p.announced[partition] && !isClosed(held.feed.conn.closed)
	p.mu.Unlock()
	if p.taking.Err() != nil || known && !mayBeLast && !late {
		return p.taking.Err() == nil
	}
	answer, err := r.announce(p.taking, held, object{"late": late})
	if refusedWith(err, ErrUnsupported) {
		return true // a cluster with older hosts counts each delivery as an attempt
	}
	if err != nil {
		p.logger.Debug("ringway: a job cannot begin", "sequence", r.id.sequence, "error", err)
		sleep(p.taking, pauseMax) // it would come back at once
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if held.announced = answer == "noted"; held.announced && held.feed == p.feed {
		p.announced[partition] = true
	}
	return held.announced
}

// announce tells the server that the job begins or runs.
func (r *run) announce(ctx context.Context, held *lease, fields object) (answer string, err error) {
	fields["index"], fields["workers"] = held.index, len(r.pool.workers)
	fields["attempts_max"] = r.attemptsMax
	err = held.delivery.control(ctx, "begin", fields, &answer)
	return answer, err
}

// start returns false if the job was cancelled or delivered again meanwhile.
func (r *run) start(number int, cancel context.CancelCauseFunc) bool {
	p := r.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.runs[r.id] != r || p.cancelling[r.id] {
		return false
	}
	r.stage, r.since, r.cancel, p.workers[number].run = stageRunning, time.Now(), cancel, r
	if r.key != "" && r.lease.feed != p.feed {
		p.detachedKeys[r.key] = r
	}
	return true
}

// giveBack returns a job that has not begun, so that its delivery does not count.
func (r *run) giveBack(held *lease) {
	p := r.pool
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

// conclude frees the worker, unless its number is -1, and settles the job.
func (r *run) conclude(number int, o outcome) {
	p := r.pool
	if o.kind == outcomeFailed {
		o.deliveriesMax = uint32(r.attemptsMax)
	}
	p.mu.Lock()
	r.stage, r.outcome, r.cancel = stageSettling, o, nil
	if number >= 0 {
		p.workers[number].note(o)
		p.idle <- number
	}
	if p.detachedKeys[r.key] == r {
		delete(p.detachedKeys, r.key)
	}
	if r.lease.feed != p.feed || p.working.Err() != nil {
		signal(p.changed)
	}
	p.mu.Unlock()
	close(r.ended)
	if o.kind == outcomeFailed {
		p.complain("ringway: a job has failed", "sequence", r.id.sequence, "error", string(o.text))
	}
	r.settle()
}

// settle offers the outcome to the server until that has it, or the lease has ended.
func (r *run) settle() {
	p := r.pool
	for pause := 5 * pauseMin; ; pause = min(2*pause, 2*pauseMax) {
		p.mu.Lock()
		held, o := r.lease, r.outcome
		p.mu.Unlock()
		if _, hasCaller := held.record().lookUp(headerReplyTo); !hasCaller {
			o.text = o.text[:min(len(o.text), resultBytesMax)] // the server keeps only the length
		}
		settlement, err := held.delivery.finish(p.alive, held.index, o)
		if r.note(held, settlement, err) {
			return
		}
		p.mu.Lock()
		next := r.outcome
		p.mu.Unlock()
		if o.kind == outcomeDone && next.kind == outcomeFailed {
			p.complain("ringway: a job has failed",
				"sequence", r.id.sequence, "error", string(next.text))
		} else if err != nil && next.kind == o.kind && p.alive.Err() == nil {
			p.complain("ringway: an outcome waits", "sequence", r.id.sequence, "error", err)
			sleep(p.alive, pause)
		}
	}
}

// note handles the reply to an outcome. It returns false if the outcome has to be sent again.
func (r *run) note(held *lease, settlement Settlement, err error) (ended bool) {
	p := r.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case settlement.Settled > 0 || refusedWith(err, ErrNoSuchQueue) || p.runs[r.id] != r:
	case err != nil && p.alive.Err() != nil:
		p.unstored++
	case r.lease != held:
		return false
	case err == nil && r.outcome.isFinal():
		r.keepLocked()
		return true
	case err == nil:
	case r.outcome.kind == outcomeDone && refusedWith(err, ErrTooLarge, ErrForbidden, ErrConflict):
		r.outcome = newOutcome(nil, Reject(fmt.Errorf("the result cannot be stored: %w", err)))
		return false
	case r.outcome.kind == outcomePostponed && refusedWith(err, ErrUnsupported):
		r.outcome.kind = outcomeFailed // a cluster with older hosts can only retry the job
		return false
	default:
		r.stage = stageHeld
		signal(p.changed)
		return false
	}
	r.forgetLocked()
	return true
}

// keepLocked keeps the outcome of a job whose lease has ended. The job may also have been settled
// by a request whose reply was lost, so the outcome may never be needed.
func (r *run) keepLocked() {
	p := r.pool
	r.lease.stopRenewals()
	r.lease = &lease{} // frees the memory of the delivery
	r.stage, r.since = stageKept, time.Now()
	p.kept, p.keptBytes = append(p.kept, r), p.keptBytes+len(r.outcome.text)
	p.trimKeptLocked()
	signal(p.changed)
}

func (p *pool) trimKeptLocked() {
	for len(p.kept) > keptMax || p.keptBytes > keptBytesMax ||
		len(p.kept) > 0 && time.Since(p.kept[0].since) > keptAgeMax {
		delete(p.runs, p.kept[0].id)
		p.unkeepLocked(0)
	}
}

func (p *pool) unkeepLocked(index int) {
	p.keptBytes -= len(p.kept[index].outcome.text)
	p.kept = slices.Delete(p.kept, index, index+1)
}
