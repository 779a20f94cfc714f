package ringway

import (
	"encoding/json"
	"os"
	"strconv"
	"time"

	"ringway/internal/wire"
)

// worker is one of the places for a job in a pool, with its figures.
type worker struct {
	// run is nil while it is idle.
	run                *run
	jobs, done, errors uint64
}

func (w *worker) note(o outcome) {
	w.run = nil
	w.jobs++
	switch {
	case o.kind == outcomeDone:
		w.done++
	case o.kind == outcomeFailed && !o.isRefusal:
		w.errors++
	}
}

// workerReport is a row of `ringway work ls`. Goroutines have no restarts or memory of their own.
type workerReport struct {
	PID         int    `json:"pid"`
	State       string `json:"state"`
	Jobs        uint64 `json:"jobs"`
	Done        uint64 `json:"done"`
	Errors      uint64 `json:"errors"`
	Restarts    int    `json:"restarts"`
	MemoryBytes int    `json:"memory_bytes"`
	RecoveryMS  int    `json:"recovery_ms"`
	Job         string `json:"job,omitempty"`
	BusyMS      int64  `json:"busy_ms,omitempty"`
}

// reportRegularly tells the server what the pool does, and learns the queue's limit of deliveries.
func (p *pool) reportRegularly() {
	host, _ := os.Hostname() // the report is useful without it
	for sleep(p.alive, reportEvery) == nil {
		p.tendRuns()
		if err := p.report(host); err != nil {
			p.logger.Debug("ringway: the pool cannot report", "error", err)
		}
	}
}

// tendRuns announces the jobs that have run for a while, so that their attempts are shown, and
// count also after a restart of the server. It renews the leases of very long ones.
func (p *pool) tendRuns() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.trimKeptLocked()
	p.runners.dismiss(len(p.runners.resting) / 2) // so the stacks of a burst are freed
	for _, r := range p.runs {
		held := r.lease
		if r.stage == stageRunning && !held.announced && time.Since(r.since) >= reportEvery/4 {
			held.announced = true
			p.spawn(func() {
				if _, err := r.announce(p.alive, held, object{"running": true}); err != nil {
					p.logger.Debug("ringway: a running job was not announced", "error", err)
				}
			})
		}
		attached := r.stage != stageKept && held.feed == p.feed
		if attached && time.Since(held.renewed) >= poolRenewEvery {
			held.renewed = time.Now()
			p.spawn(func() {
				if _, err := held.delivery.Extend(p.alive, poolLease); err != nil {
					p.logger.Debug("ringway: a lease was not renewed", "error", err)
				}
			})
		}
	}
}

func (p *pool) report(host string) error {
	f, _ := p.state()
	if f == nil {
		return nil
	}
	if _, err := p.queue.describe(p.alive, f.queueID); err != nil {
		return err
	}
	workers := p.workerReports()
	for first := 0; first < len(workers); first += reportPartWorkers {
		text, err := json.Marshal(object{
			"host": host, "pid": os.Getpid(), "waiting": 0,
			"first": first, "workers": workers[first:min(first+reportPartWorkers, len(workers))],
		})
		if err == nil {
			_, err = p.queue.do(p.alive, request{kind: wire.Report, tail: text})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (p *pool) workerReports() []workerReport {
	p.mu.Lock()
	defer p.mu.Unlock()
	reports, pid := make([]workerReport, min(len(p.workers), reportWorkersMax)), os.Getpid()
	for i := range reports {
		w := &p.workers[i]
		reports[i] = workerReport{
			PID: pid, State: "idle", Jobs: w.jobs, Done: w.done, Errors: w.errors,
		}
		if w.run != nil {
			reports[i].State, reports[i].BusyMS = "busy", time.Since(w.run.since).Milliseconds()
			reports[i].Job = strconv.FormatUint(w.run.id.sequence, 10)
		}
	}
	return reports
}
