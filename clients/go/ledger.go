package ringway

import (
	"fmt"
	"sync"
	"time"

	"ringway/internal/wire"
)

// LateError says that a request has not settled some of its messages: their lease had ended, or the
// program had settled them in another way. The other messages are settled.
//
// It matches [ErrStale]. It also matches [ErrOutcomeUnknown] if an attempt whose reply was lost may
// have settled a late message, and [ErrNoSuchQueue] if the lease has ended with its queue.
type LateError struct {
	// Settlement has the counts of the request.
	Settlement
	// Indices are those of the late messages, in ascending order.
	Indices []int

	isDoubtful, isGone bool
}

// Error says what was settled, and why the rest was not.
func (e *LateError) Error() string {
	why := "their lease had ended, or they were settled in another way"
	if e.isGone {
		why = "their queue is gone"
	}
	if e.isDoubtful {
		why += "; the request may still have had an effect"
	}
	return fmt.Sprintf("ringway: %d messages were settled, and %d were not: %s",
		e.Settled, len(e.Indices), why)
}

// Unwrap returns the errors that it matches.
func (e *LateError) Unwrap() []error {
	causes := []error{ErrStale}
	if e.isGone {
		causes = append(causes, ErrNoSuchQueue)
	}
	if e.isDoubtful {
		causes = append(causes, ErrOutcomeUnknown)
	}
	return causes
}

// way is how a message is settled.
type way uint8

const (
	wayNone way = iota
	wayAck
	wayResult
	wayNack
	wayReject
	wayFail
	// wayMixed stands for attempts in different ways.
	wayMixed
)

// isFulfilledBy returns true if a request does nothing and succeeds after an earlier one.
func (w way) isFulfilledBy(earlier way) bool {
	isDone := earlier == wayAck || earlier == wayResult
	switch w {
	case wayAck:
		return isDone
	case wayNack:
		return earlier != wayNone
	case wayReject:
		return isDone || earlier == wayReject
	}
	return w == wayFail && earlier == wayFail
}

// ledger knows what has become of each message of a delivery that the program has received. The
// server gives the same verdict for a repeat and for a lease that has ended.
type ledger struct {
	// subscribed is closed with the connection of a pushed lease, and nil for a take.
	subscribed <-chan struct{}

	mu        sync.Mutex
	standings []standing
	// The lease lasts for length from about began.
	began  time.Time
	length time.Duration
}

// standing is the state of one message.
type standing struct {
	// tried is the way of all attempts, and settled that of the one which the server has confirmed.
	tried, settled way
	// isMissed is true if the server has said that the lease does not have the message any more.
	isMissed bool
	// unanswered counts the attempts that are in flight, or whose reply was lost.
	unanswered int32
}

// attempt is a request that settles messages for the program.
type attempt struct {
	way   way
	spans []span
	// isRest is true if it concerns only the messages that the program has not settled.
	isRest bool
}

// verdicts is the reply to such a request.
type verdicts struct {
	wire.Settled
	// isRepeat is true if the server may have got a copy of the request whose reply was lost.
	isRepeat bool
	// isLastRefusal is true if a job has failed because no pool can run it.
	isLastRefusal bool
}

// handOut prepares a delivery for the program.
func (d *Delivery) handOut(subscribed <-chan struct{}) {
	d.ledger = &ledger{
		subscribed: subscribed, standings: make([]standing, len(d.Messages)),
		began: time.Now(), length: d.Lease,
	}
	d.queue.client.held.add(d)
}

// settle sends an attempt, and returns a [LateError] if that has not done all of its work.
func (l *ledger) settle(a attempt, send func() (verdicts, error)) (Settlement, error) {
	l.mu.Lock()
	l.eachLocked(a.spans, func(_ int, it *standing) {
		if it.unanswered++; it.tried == wayNone {
			it.tried = a.way
		} else if it.tried != a.way {
			it.tried = wayMixed
		}
	})
	l.mu.Unlock()
	answer, err := send()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !answer.isRepeat {
		l.eachLocked(a.spans, func(_ int, it *standing) { it.unanswered-- })
	}
	if err != nil && err != errQueueGone {
		return Settlement{}, err
	}
	if err != nil {
		l.eachLocked(a.spans, func(int, *standing) { answer.Unknown++ })
	}
	late := l.noteLocked(a, answer)
	if len(late.Indices) == 0 {
		return late.Settlement, nil
	}
	failure := late // only this copy is allocated
	failure.isGone = err != nil
	return late.Settlement, &failure
}

// noteLocked notes a reply, and returns its counts with the messages that were late.
func (l *ledger) noteLocked(a attempt, answer verdicts) LateError {
	late := LateError{Settlement: Settlement{answer.Count, answer.Stale, answer.Unknown}}
	isWhole := answer.Stale+answer.Unknown == 0
	// A tenth of the lease is left for the way of the delivery from the server.
	cannotHaveEnded := !isWhole && answer.Unknown == 0 && l.subscribed == nil &&
		time.Since(l.began) < l.length-l.length/10
	l.eachLocked(a.spans, func(index int, it *standing) {
		switch {
		case isWhole || answer.Has(index):
			it.settled = a.way
		case a.way.isFulfilledBy(it.settled), a.isRest && it.settled != wayNone:
		case cannotHaveEnded && it.unanswered > 0 && it.tried == a.way &&
			it.settled == wayNone && !it.isMissed:
			it.settled = a.way // by the attempt without a reply
			late.Settled, late.Stale = late.Settled+1, late.Stale-1
		default:
			it.isMissed, late.Indices = true, append(late.Indices, index)
			late.isDoubtful = late.isDoubtful || it.settled == wayNone && it.unanswered > 0
		}
	})
	if l.subscribed != nil && answer.Count > 0 {
		l.began = time.Now() // each settlement renews a pushed lease
	}
	return late
}

func (l *ledger) eachLocked(spans []span, visit func(index int, it *standing)) {
	for _, it := range spans {
		for index := it.first; index < it.first+it.count; index++ {
			visit(index, &l.standings[index])
		}
	}
}

// mayHold returns true unless the server has said that a message has left the lease. A restart
// lets a lease outlast its time and its connection.
func (l *ledger) mayHold(index int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.standings[index].settled == wayNone && !l.standings[index].isMissed
}

// isAbandoned returns true if the time of the lease has long passed.
func (l *ledger) isAbandoned() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.began) > l.length+10*time.Minute
}

// renew notes the new time of the lease, which is 0 if it is not known.
func (l *ledger) renew(began time.Time, length time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.began, l.length = began, length
}
