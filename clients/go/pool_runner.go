package ringway

import "slices"

// runners are the goroutines of a pool that run its jobs. They outlive their jobs, since a new
// goroutine spends more time on growing its stack than a short job takes.
//
// A runner wakes the next one before it begins a job, if more jobs are ready. So no job waits for
// a handler, and yet a batch of short jobs needs only a few wake-ups. All fields need the lock of
// the pool.
type runners struct {
	// ready[taken:] has the runs without a runner, oldest first. Invariant: if there are any, then
	// isWaking is true.
	ready []*run
	taken int
	// isWaking is true while a runner is on its way to the ready runs.
	isWaking bool
	// resting has the channel of each runner without a job, the latest last.
	resting []chan struct{}
}

// wakeRunnerLocked sees to it that a runner comes for the ready runs.
func (p *pool) wakeRunnerLocked() {
	rs := &p.runners
	if rs.isWaking || rs.taken == len(rs.ready) {
		return
	}
	rs.isWaking = true
	if last := len(rs.resting) - 1; last >= 0 {
		signal(rs.resting[last])
		rs.resting = rs.resting[:last]
	} else {
		p.spawn(p.runJobs)
	}
}

// runJobs is the life of a runner. It also ends if a handler calls [runtime.Goexit].
func (p *pool) runJobs() {
	wake := make(chan struct{}, 1)
	for woken := true; woken; _, woken = <-wake {
		p.mu.Lock()
		p.runners.isWaking = false
		for r := p.runners.pop(); r != nil; r = p.runners.pop() {
			p.wakeRunnerLocked()
			ctx := r.startAtOnceLocked()
			p.mu.Unlock()
			if ctx == nil {
				ctx = r.prepare()
			}
			if ctx != nil {
				r.handle(ctx)
			}
			p.mu.Lock()
		}
		if p.alive.Err() != nil {
			close(wake)
		} else {
			p.runners.resting = append(p.runners.resting, wake)
		}
		p.mu.Unlock()
	}
}

func (rs *runners) pop() *run {
	if rs.taken == len(rs.ready) {
		return nil
	}
	r := rs.ready[rs.taken]
	if rs.taken++; 2*rs.taken >= len(rs.ready) {
		rs.ready, rs.taken = slices.Delete(rs.ready, 0, rs.taken), 0
	}
	return r
}

// dismiss ends the runners that have rested longest.
func (rs *runners) dismiss(count int) {
	for _, wake := range rs.resting[:count] {
		close(wake)
	}
	rs.resting = slices.Delete(rs.resting, 0, count)
}
