package ringway

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"ringway/internal/wire"
)

// pool is the state of one call of [Queue.Work]. It has credit for one job for each worker, so it
// fetches nothing in advance. The goroutine of Work subscribes and sets the credit. Runners
// (pool_runner.go) take each job through its run (pool_run.go), and one more goroutine sends the
// outcomes (pool_settle.go).
type pool struct {
	queue    *Queue
	handler  Handler
	settings workSettings
	logger   *slog.Logger

	// taking ends when no more jobs may begin, working when the running ones have to stop, and
	// alive when the pool sends no more requests.
	taking, working, alive context.Context
	stopWorking            context.CancelCauseFunc
	stopRequests           context.CancelFunc
	release                func()
	goroutines             sync.WaitGroup
	// values has the values of the context of Work, and never ends.
	values context.Context
	// concluded is signalled when unsent gets its first entry.
	concluded chan struct{}
	// changed is signalled when the credit may have to change, or the last active run has ended.
	changed chan struct{}

	mu sync.Mutex
	// feed is nil between two subscriptions.
	feed *feed
	// announced has the partitions in which the feed has begun a job.
	announced [256]bool
	// runs has each job from its delivery until the server has its outcome.
	runs map[identity]*run
	// active counts the runs that are neither kept nor over. A drain waits for them.
	active  int
	runners runners
	// unsent and inFlight have the outcomes that [pool.sendOutcomes] is in charge of.
	unsent   []ending
	inFlight map[*settling]struct{}
	// kept has the runs whose outcome waits for another delivery, oldest first.
	kept      []*run
	keptBytes int
	// detachedKeys has the running jobs of earlier feeds, whose keys the server may have freed.
	detachedKeys map[string]*run
	cancelling   map[identity]bool
	workers      []worker
	// idle has the numbers of the workers without a job. A handler runs only with one of them.
	idle []int
	// abandoned counts the handlers that still run although their jobs have timed out.
	abandoned int
	// vacated exists if runs wait for a worker, and is closed when one becomes idle.
	vacated chan struct{}
	// unstored counts the outcomes that were given up at the end.
	unstored   int
	complained map[string]time.Time
}

// identity names a message.
type identity struct{ queue, sequence uint64 }

func newPool(ctx context.Context, q *Queue, workers int, handler Handler, s workSettings) *pool {
	p := &pool{
		queue: q, handler: handler, settings: s,
		logger: q.client.config.logger.With("queue", q.name),
		values: context.WithoutCancel(ctx), inFlight: map[*settling]struct{}{},
		changed: make(chan struct{}, 1), concluded: make(chan struct{}, 1),
		runs: map[identity]*run{}, detachedKeys: map[string]*run{},
		workers: make([]worker, workers), complained: map[string]time.Time{},
	}
	for number := range workers {
		p.idle = append(p.idle, workers-1-number)
	}
	var stopTaking context.CancelFunc
	p.taking, stopTaking = context.WithCancel(ctx)
	p.working, p.stopWorking = context.WithCancelCause(p.values)
	p.alive, p.stopRequests = context.WithCancel(q.client.ctx)
	stop := func() {
		stopTaking()
		p.stopJobs(ErrClosed)
		p.stopRequests()
	}
	forget := context.AfterFunc(q.client.ctx, stop)
	p.release = func() {
		forget()
		stop()
	}
	return p
}

func (p *pool) close() {
	p.release()
	p.mu.Lock()
	p.runners.dismiss(len(p.runners.resting))
	p.mu.Unlock()
	ended := make(chan struct{})
	go func() {
		p.goroutines.Wait()
		close(ended)
	}()
	for !isClosed(ended) && !p.hasOnlyAbandoned() {
		select {
		case <-ended:
		case <-p.changed:
		}
	}
}

// hasOnlyAbandoned returns true if the handlers that still run are over their time limits.
func (p *pool) hasOnlyAbandoned() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.abandoned > 0 && len(p.idle) == len(p.workers)
}

// stopJobs ends the contexts of all handlers, also of those that begin later.
func (p *pool) stopJobs(cause error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopWorking(cause)
	for _, w := range p.workers {
		if w.run != nil {
			w.run.cancel(cause)
		}
	}
	signal(p.changed)
}

func (p *pool) spawn(run func()) {
	p.goroutines.Add(1)
	go func() {
		defer p.goroutines.Done()
		run()
	}()
}

// consume subscribes and passes jobs on until the pool stops taking.
func (p *pool) consume() error {
	hasSubscribed := false
	for p.taking.Err() == nil {
		credit := p.credit()
		if credit == 0 { // all workers have jobs of an earlier feed
			select {
			case <-p.changed:
			case <-p.taking.Done():
			}
			continue
		}
		f, err := p.subscribe(credit)
		if err == nil {
			hasSubscribed = true
			if err = p.follow(f, credit); p.taking.Err() == nil {
				p.logger.Info("ringway: the subscription has ended", "error", err)
				p.detach(f)
				sleep(p.taking, pauseMin)
			}
			continue
		}
		if refusedWith(err, ErrForbidden) {
			err = about(err, "Work needs the permission to take")
		}
		wrong := isWrongSetting(err) || refusedWith(err, ErrForbidden, ErrInvalidName)
		if wrong && !hasSubscribed {
			return err
		}
		if p.taking.Err() == nil && p.alive.Err() == nil {
			p.complain("ringway: waiting for the queue", "error", err)
		}
		sleep(p.taking, pauseMax/2)
	}
	return nil
}

// subscribe does not create a missing queue: the pool knows neither its options, nor whether it
// was deleted on purpose.
func (p *pool) subscribe(credit int) (*feed, error) {
	settings := feedSettings{p.settings.group, poolLease, credit, len(p.workers) + heldMax, true}
	f, err := p.queue.openFeed(p.taking, settings)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.feed, p.announced = f, [256]bool{}
	return f, nil
}

// follow passes deliveries on and adjusts the credit, until the feed fails or the drain begins.
func (p *pool) follow(f *feed, credit int) error {
	for {
		if err := p.acceptAll(f); err != nil {
			return err
		}
		select {
		case <-f.arrived:
		case <-p.changed:
			if wanted := p.credit(); wanted != credit {
				if err := f.setCredit(p.taking, wanted); err != nil {
					return err
				}
				credit = wanted
			}
		case <-p.taking.Done():
			return nil
		}
	}
}

// acceptAll accepts the waiting deliveries, and returns the error of a feed that is over.
func (p *pool) acceptAll(f *feed) error {
	for {
		d, err := f.poll()
		if d == nil {
			return err
		}
		arrived := make([]*run, len(d.Messages))
		for index := range arrived {
			arrived[index] = p.newRun(f, d, index)
		}
		p.mu.Lock()
		for _, r := range arrived {
			p.acceptLocked(r)
		}
		p.wakeRunnerLocked()
		p.mu.Unlock()
	}
}

// credit returns how many unsettled messages the current feed may have.
func (p *pool) credit() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	credit, held, heldBytes := len(p.workers)-max(p.abandoned-abandonedMax, 0), 0, 0
	for _, r := range p.runs {
		attached := r.lease.feed == p.feed
		if r.stage == stageHeld {
			held, heldBytes = held+1, heldBytes+len(r.outcome.text)
		}
		mayHold := held <= heldMax && heldBytes <= heldBytesMax
		switch {
		case r.stage == stageHeld && attached && mayHold:
			credit++
		case !attached && (r.stage <= stageRunning || r.stage == stageHeld && !mayHold):
			credit--
		}
	}
	return max(credit, 0)
}

// showLifeRegularly sends the requests without which the server takes the jobs of a pool away.
func (p *pool) showLifeRegularly() {
	for sleep(p.alive, showLifeEvery) == nil {
		if f, _ := p.state(); f != nil {
			f.showLife(p.alive)
		}
	}
}

// detach closes a feed. After a restart or a failover, the leases of its jobs are valid for a few
// seconds, so they are renewed from now on.
func (p *pool) detach(f *feed) {
	f.close()
	p.acceptAll(f) // its error is known
	p.mu.Lock()
	defer p.mu.Unlock()
	p.feed = nil
	for _, r := range p.runs {
		if held := r.lease; held.feed == f && r.stage != stageKept {
			held.unused = make(chan struct{})
			p.spawn(func() { p.renew(r, held) })
			if r.stage == stageRunning {
				r.detachKeyLocked()
			}
		}
	}
}

// renew extends a lease until it has ended or its job does not need it any more.
func (p *pool) renew(r *run, held *lease) {
	for {
		_, err := held.delivery.Extend(p.alive, detachedLease)
		if refusedWith(err, ErrNoSuchLease) {
			p.watchUnleased(r, held)
			return
		}
		pause := detachedRenewEvery
		if err != nil {
			pause = pauseMax
		}
		select {
		case <-time.After(pause):
		case <-held.unused:
			return
		case <-p.alive.Done():
			return
		}
	}
}

// watchUnleased asks for a job that runs without a lease, until it is cancelled or has another one.
// The server's list of cancelled jobs has only leased ones.
func (p *pool) watchUnleased(r *run, held *lease) {
	id := held.record().ID()
	for id != "" && !isClosed(held.unused) {
		var job struct {
			State    JobState
			Sequence uint64
		}
		ask := held.delivery.request(wire.Control, wire.NewBody(r.id.queue))
		err := p.queue.client.doJSON(p.alive, ask, "show", id, &job)
		// A queue that tracks no jobs forgets a cancelled one, and its id can start another job.
		// Both also happen when the oldest group is done, which says nothing about a later group.
		isGone := refusedWith(err, ErrNoSuchJob) ||
			err == nil && !job.State.Finished() && job.Sequence != r.id.sequence
		if job.State == JobCancelled || job.State == JobCancelling ||
			isGone && (p.settings.group == "" || p.settings.group == "default") {
			p.mu.Lock()
			defer p.mu.Unlock()
			if r.cancel != nil {
				r.cancel(ErrJobCancelled)
			}
			return
		}
		if refusedWith(err, ErrNoSuchQueue) || sleep(p.alive, pauseMax) != nil {
			return
		}
	}
}

// drain waits for the running jobs and their outcomes, and ends the subscription.
func (p *pool) drain() error {
	timeout := time.AfterFunc(p.settings.drainTimeout, func() { p.stopJobs(ErrDrainTimeout) })
	defer timeout.Stop()
	f, _ := p.state()
	// The server would take a job for begun that it delivers after the last look at the feed.
	if f != nil {
		ctx, cancel := context.WithTimeout(p.alive, settleTimeout)
		f.setCredit(ctx, 0) // after an error, the loop below returns each job that still arrives
		cancel()
	}
	var giveUp <-chan time.Time
	for {
		var arrived <-chan struct{}
		if f, _ = p.state(); f != nil && p.acceptAll(f) != nil {
			p.detach(f)
		} else if f != nil {
			arrived = f.arrived
		}
		if _, active := p.state(); active == 0 {
			break
		}
		if giveUp == nil && p.working.Err() != nil && p.isIdle() {
			giveUp = time.After(settleTimeout)
		}
		select {
		case <-arrived:
		case <-p.changed:
		case <-giveUp:
			p.stopRequests()
		}
	}
	if f, _ = p.state(); f != nil {
		ctx, cancel := context.WithTimeout(p.alive, settleTimeout)
		defer cancel()
		f.unsubscribe(ctx) // after an error, the end of the connection has the same effect
	}
	return p.drainError()
}

func (p *pool) state() (f *feed, active int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.feed, p.active
}

func (p *pool) isIdle() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.idle) == len(p.workers)
}

func (p *pool) drainError() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.queue.client.ctx.Err() != nil {
		return ErrClosed
	}
	if p.unstored > 0 {
		return fmt.Errorf("ringway: %d outcomes were not stored: their jobs may run again",
			p.unstored)
	}
	return nil
}

// watchCancellations follows the list of cancelled jobs.
func (p *pool) watchCancellations() {
	for p.alive.Err() == nil {
		_, err := with(p.alive, p.queue, func(found *foundQueue) (struct{}, error) {
			return struct{}{}, p.followCancellations(found.id)
		})
		p.logger.Debug("ringway: the pool cannot ask for cancelled jobs", "error", err)
		sleep(p.alive, pauseMax)
	}
}

func (p *pool) followCancellations(queue uint64) error {
	r := request{kind: wire.Control, class: classSleep, partition: wire.PartitionOf(queue)}
	r.body = wire.NewBody(queue)
	for field, value := "watch", (object{}); ; {
		var watched struct {
			Cancelling []uint64 `json:"cancelling"`
			Limited    bool     `json:"limited"`
		}
		if err := p.queue.client.doJSON(p.alive, &r, field, value, &watched); err != nil {
			return err
		}
		p.mu.Lock()
		p.cancelling = map[identity]bool{}
		for _, sequence := range watched.Cancelling {
			p.cancelling[identity{queue, sequence}] = true
			if run := p.runs[identity{queue, sequence}]; run != nil && run.cancel != nil {
				run.cancel(ErrJobCancelled)
			}
		}
		p.mu.Unlock()
		field, value = "wait_watch", object{"known": watched, "wait_ms": millis(sleepMax)}
	}
}

// complain logs a warning, or at the level debug if the same message was logged recently.
func (p *pool) complain(message string, fields ...any) {
	level := slog.LevelDebug
	p.mu.Lock()
	if time.Since(p.complained[message]) >= complainEvery {
		level, p.complained[message] = slog.LevelWarn, time.Now()
	}
	p.mu.Unlock()
	p.logger.Log(p.working, level, message, fields...)
}
