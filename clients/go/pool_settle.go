package ringway

import (
	"cmp"
	"fmt"
	"runtime"
	"slices"
	"time"

	"ringway/internal/wire"
)

// ending is a run whose outcome is sent, with the lease that it had at that time.
type ending struct {
	run  *run
	held *lease
}

// settling is a request with outcomes that has no reply yet: an ack for jobs of one delivery, in
// the order of their indices, or the finish of one job.
type settling struct{ endings []ending }

// sendOutcomes sends the outcomes that are ready in one write, without a timer, and without waiting
// for earlier replies. It makes only the first attempt: [run.settle] handles each error.
func (p *pool) sendOutcomes() {
	for {
		select {
		case <-p.concluded:
		case <-p.alive.Done():
			p.abandonOutcomes()
			return
		}
		runtime.Gosched() // handlers that are about to return join the batch
		p.mu.Lock()
		endings := p.unsent
		p.unsent = make([]ending, 0, len(endings))
		p.mu.Unlock()
		p.sendAll(endings)
	}
}

func (p *pool) sendAll(endings []ending) {
	// The acks of a delivery follow each other then, and finishes come last.
	slices.SortFunc(endings, func(a, b ending) int {
		switch {
		case a.run.isAcked != b.run.isAcked && a.run.isAcked:
			return -1
		case a.run.isAcked != b.run.isAcked:
			return 1
		case a.held.delivery != b.held.delivery:
			return cmp.Compare(a.held.delivery.lease, b.held.delivery.lease)
		}
		return a.held.index - b.held.index
	})
	retry := p.queue.client.newRetry()
	v, err := retry.view(p.alive)
	if err != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.settleEachLocked(endings)
		return
	}
	var unflushed *conn
	for len(endings) > 0 {
		s := &settling{}
		r := s.take(&endings)
		conn := p.queue.client.route(v, r.partition)
		if unflushed != nil && unflushed != conn {
			unflushed.flush()
		}
		unflushed = conn
		p.mu.Lock()
		p.inFlight[s] = struct{}{}
		p.mu.Unlock()
		if _, err := conn.enqueue(p.alive, r, func(it reply) { p.onReply(s, it) }); err != nil {
			p.onReply(s, reply{err: err})
		}
	}
	if unflushed != nil {
		unflushed.flush()
	}
}

// take moves as many endings from the start of a list as one request has room for, and returns
// that request. The 4,096 messages of a delivery have at most the 2,048 ranges of an ack.
func (s *settling) take(from *[]ending) *request {
	all := *from
	first, d := all[0], all[0].held.delivery
	if !first.run.isAcked {
		s.endings, *from = all[:1], all[1:]
		return d.request(wire.Finish, first.run.outcome.fields(d, span{first.held.index, 1}))
	}
	count, spans := 0, make([]span, 0, 8)
	for ; count < len(all) && all[count].run.isAcked && all[count].held.delivery == d; count++ {
		spans = appendIndex(spans, all[count].held.index)
	}
	s.endings, *from = all[:count], all[count:]
	return d.request(wire.Ack, d.fields(delayBackoff, spans))
}

// onReply runs in the goroutine of the connection, so it must not block.
func (p *pool) onReply(s *settling, answer reply) {
	settled, err := wire.Settled{}, answer.err
	if err == nil {
		settled, err = wire.ParseSettled(answer.body)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, awaited := p.inFlight[s]; !awaited {
		return
	}
	delete(p.inFlight, s)
	if err != nil {
		p.settleEachLocked(s.endings)
		return
	}
	for _, it := range s.endings {
		isSettled := settled.Count == len(s.endings) || settled.Has(it.held.index)
		if !it.run.noteLocked(it.held, isSettled, nil) {
			p.spawn(it.run.settle)
		}
	}
}

// abandonOutcomes stops waiting for replies at the end of the pool.
func (p *pool) abandonOutcomes() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.settleEachLocked(p.unsent)
	for s := range p.inFlight {
		p.settleEachLocked(s.endings)
	}
	p.unsent, p.inFlight = nil, nil
}

func (p *pool) settleEachLocked(endings []ending) {
	for _, it := range endings {
		p.spawn(it.run.settle)
	}
}

// offerLocked has the outcome of a run sent. Until the reply, that outcome does not change.
func (r *run) offerLocked() {
	p, o := r.pool, &r.outcome
	needsControl := o.kind == outcomePostponed || o.isRefusal
	if needsControl || len(o.text) > resultBytesMax || p.alive.Err() != nil {
		p.spawn(r.settle)
		return
	}
	r.isAcked = o.kind == outcomeDone && len(o.text) == 0 && !r.hasCaller
	if p.unsent = append(p.unsent, ending{r, r.lease}); len(p.unsent) == 1 {
		signal(p.concluded)
	}
}

// settle offers the outcome to the server until that has it, or the lease has ended.
func (r *run) settle() {
	p := r.pool
	for pause := 5 * pauseMin; ; pause = min(2*pause, 2*pauseMax) {
		p.mu.Lock()
		held, o := r.lease, r.outcome
		p.mu.Unlock()
		if !r.hasCaller {
			o.text = o.text[:min(len(o.text), resultBytesMax)] // the server keeps only the length
		}
		answer, err := held.delivery.finish(p.alive, held.index, o)
		p.mu.Lock()
		ended := r.noteLocked(held, answer.Count > 0, err)
		next := r.outcome
		p.mu.Unlock()
		if answer.isLastRefusal {
			r.logFailure(o)
		}
		if ended {
			return
		}
		if o.kind == outcomeDone && next.kind == outcomeFailed {
			r.logFailure(next)
		} else if err != nil && next.kind == o.kind && p.alive.Err() == nil {
			p.complain("ringway: an outcome waits", "sequence", r.id.sequence, "error", err)
			sleep(p.alive, pause)
		}
	}
}

// noteLocked handles the reply to an outcome. It returns false if that has to be sent again.
func (r *run) noteLocked(held *lease, isSettled bool, err error) (ended bool) {
	p := r.pool
	switch {
	case isSettled || refusedWith(err, ErrNoSuchQueue) || p.runs[r.id] != r:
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
	// A new run does not keep the delivery and the payload in memory.
	kept := &run{pool: p, id: r.id, attemptsMax: r.attemptsMax, hasCaller: r.hasCaller}
	kept.checksum = r.checksum
	kept.stage, kept.since, kept.outcome = stageKept, time.Now(), r.outcome
	r.lease, kept.lease, p.runs[r.id] = &lease{}, &kept.first, kept
	p.kept, p.keptBytes = append(p.kept, kept), p.keptBytes+len(r.outcome.text)
	p.active--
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
