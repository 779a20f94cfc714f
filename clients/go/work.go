package ringway

import (
	"context"
	"errors"
	"math"
	"time"
)

// The [context.Cause] of a handler whose context has ended is one of these, or [ErrClosed].
var (
	// ErrJobCancelled says that the job was cancelled, or that its workflow has stopped it.
	ErrJobCancelled = errors.New("ringway: the job was cancelled")
	// ErrJobTimeout says that the job has exceeded its [Timeout], or the [WorkTimeout].
	ErrJobTimeout = errors.New("ringway: the job took longer than its time limit")
	// ErrDrainTimeout says that the job has not ended within the time of [DrainTimeout].
	ErrDrainTimeout = errors.New("ringway: the job has not ended before the drain timeout")
)

// Handler does a job. Returning nil completes it. After an error or a panic the job runs again
// later, and after its last attempt it becomes a dead letter. [Reject], [RetryAfter],
// [Postpone] and [Refuse] choose otherwise. A call has only one attempt, unless a limit of attempts
// was set for it.
type Handler func(ctx context.Context, job *Job) error

// Job is one run of a message in a [Handler].
type Job struct {
	Record

	run              *run
	result           []byte
	continuesSession bool
}

// ContinuesSession returns true if this pool has done the previous job of the job's session. Only
// then is the state current that the program has kept of the session.
func (j *Job) ContinuesSession() bool { return j.continuesSession }

// SetResult sets the result, which goes to the job's caller or workflow when the handler returns
// nil. It has up to 1 MB for a call, and 64 KiB otherwise. Do not change the bytes afterwards.
func (j *Job) SetResult(result []byte) { j.result = result }

// Result returns the bytes of the last [Job.SetResult], for middleware and tests.
func (j *Job) Result() []byte { return j.result }

// Progress sends up to 64 KiB to the job's caller, and to [Queue.Job]. It does nothing for a job
// that a test has created itself.
func (j *Job) Progress(ctx context.Context, message []byte) error {
	if j.run == nil {
		return nil
	}
	held := j.run.currentLease()
	if held.delivery == nil {
		return refusal(ErrStale, "the job has ended")
	}
	_, err := held.delivery.finish(ctx, held.index, outcome{kind: outcomeProgress, text: message})
	return err
}

// WorkOption is an option of [Queue.Work].
type WorkOption func(*workSettings)

type workSettings struct {
	group         string
	attemptsMax   int
	timeout       time.Duration
	drainTimeout  time.Duration
	movesSessions bool
}

// WorkGroup works as a member of this group, instead of the group "default".
func WorkGroup(name string) WorkOption { return func(s *workSettings) { s.group = name } }

// WorkAttemptsMax limits the attempts of jobs without [AttemptsMax]. A limit that was set for the
// queue is a ceiling.
func WorkAttemptsMax(n int) WorkOption { return func(s *workSettings) { s.attemptsMax = n } }

// WorkTimeout limits the time of an attempt, for jobs without a [Timeout]. The context of the
// handler has this deadline. If the handler has not returned a second after it, the job fails and
// frees its key. Up to 256 handlers that still run do not count towards the concurrency, and
// [Queue.Work] does not wait for any of them at its end.
func WorkTimeout(d time.Duration) WorkOption { return func(s *workSettings) { s.timeout = d } }

// WorkMoveSessions lets a session move to another pool after its job has waited a second for this
// one. The handler then has to ask [Job.ContinuesSession] before it uses state that it has kept.
func WorkMoveSessions() WorkOption { return func(s *workSettings) { s.movesSessions = true } }

// DrainTimeout sets how long running jobs may continue after the context of [Queue.Work] has ended.
// The default is 30 s.
func DrainTimeout(d time.Duration) WorkOption {
	return func(s *workSettings) { s.drainTimeout = d }
}

// Work runs the handler for each message, in up to concurrency goroutines, until the context ends.
// It needs only the permission to take. It waits for its server, its queue and its group. It does
// not create the queue: [Client.Declare] does that.
//
// A job continues through a restart or a failover of the server. Within one call of Work and its
// time limit, a job never overlaps itself or another job of its key or session. A goroutine runs
// many jobs, so a handler has to undo [runtime.LockOSThread] before it returns.
//
// The context of a handler has the values of ctx, but does not end with it. When ctx ends, Work
// drains: it begins no more jobs, and returns nil when the running ones have ended and their
// outcomes are stored. After the [DrainTimeout] it cancels their contexts, and still waits for the
// handlers to return. A job that fails then has used an attempt, unless it returns [Postpone].
//
// Work returns an error if the client is closed, if outcomes could not be stored during the drain,
// or if the token, the certificates, the permission or an argument is wrong at the start.
func (q *Queue) Work(
	ctx context.Context, concurrency int, handler Handler, options ...WorkOption,
) error {
	settings := workSettings{drainTimeout: defaultDrainTimeout}
	for _, option := range options {
		option(&settings)
	}
	switch {
	case concurrency < 1 || concurrency > concurrencyMax:
		return refusal(ErrInvalidOption, "the concurrency is 1 to %d", concurrencyMax)
	case handler == nil:
		return refusal(ErrInvalidOption, "the handler is nil")
	case settings.attemptsMax < 0 || settings.attemptsMax > math.MaxInt32:
		return refusal(ErrInvalidOption, "the limit of attempts is 0 to %d", math.MaxInt32)
	}
	if err := checkUnit("the drain timeout", settings.drainTimeout); err != nil {
		return err
	}
	if err := checkUnit("the time limit", settings.timeout); err != nil {
		return err
	}
	p := newPool(ctx, q, concurrency, handler, settings)
	defer p.close()
	p.spawn(p.sendOutcomes)
	p.spawn(p.watchCancellations)
	p.spawn(p.reportRegularly)
	p.spawn(p.showLifeRegularly)
	if err := p.consume(); err != nil {
		return err
	}
	return p.drain()
}
