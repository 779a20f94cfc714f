package ringway

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"ringway/internal/wire"
)

// Reject returns an error for a handler whose job cannot succeed. The job becomes a dead letter
// with the error at once.
func Reject(err error) error { return &verdict{cause: err, delayMS: delayNever} }

// RetryAfter returns an error for a handler whose job has failed, and should run again after this
// delay instead of the queue's back-off. The failure uses an attempt.
//
// The longest delay is 49.7 days. [Queue.Work] shortens a longer one and logs a warning, and
// [Delivery.Finish] refuses it.
func RetryAfter(delay time.Duration, err error) error {
	return &verdict{cause: err, delay: delay, delayMS: max(millis32(delay), 1)}
}

// Postpone returns an error for a handler whose job cannot run yet. The job runs again after the
// delay, and has used no attempt. The delay has the limit of [RetryAfter].
func Postpone(delay time.Duration) error {
	return &verdict{delay: delay, delayMS: millis32(delay), postpones: true}
}

// Refuse returns an error for a handler whose pool cannot run the job, for example because it does
// not know its task. The job goes to another pool, and has used no attempt. If all pools refuse it,
// it fails with this error, and its retries apply.
func Refuse(err error) error { return &verdict{cause: err, delayMS: delayBackoff, refuses: true} }

// verdict is an error that says when its job runs again.
type verdict struct {
	cause     error
	delay     time.Duration
	delayMS   uint32
	postpones bool
	refuses   bool
}

func (v *verdict) Unwrap() error { return v.cause }

func (v *verdict) Error() string {
	switch {
	case v.cause != nil:
		return v.cause.Error()
	case v.postpones:
		return "the job was postponed"
	case v.refuses:
		return "no pool can run the job"
	case v.delayMS == delayNever:
		return "the job was rejected"
	}
	return "the job has asked for a retry"
}

// checkVerdict returns an error if a failure asks for a delay that the protocol cannot express.
func checkVerdict(failure error) error {
	if failure == nil {
		return nil
	}
	if v := (*verdict)(nil); errors.As(failure, &v) {
		return checkDelay(v.delay)
	}
	return nil
}

func checkDelay(delay time.Duration) error {
	if delay > retryDelayMax {
		return refusal(ErrInvalidOption, "a message returns after at most 49.7 days, not after "+
			"%v: put a new one with Delay", delay)
	}
	return nil
}

// The outcomes of a finish.
const (
	outcomeDone = 1 + iota
	outcomeFailed
	outcomeNotBegun
	outcomeProgress
	outcomePostponed // is a request of job control instead
)

// outcome is the end of one run of a job.
type outcome struct {
	kind uint8
	// text is the result or the error.
	text                   []byte
	traceback              string
	delayMS, deliveriesMax uint32
	// isRefusal is true for a failure that counts only if no other pool can run the job.
	isRefusal bool
}

// newOutcome takes the traceback from the format %+v, where errors usually have their stack.
func newOutcome(result []byte, failure error) outcome {
	if failure == nil {
		return outcome{kind: outcomeDone, text: result}
	}
	// Unlike a call of Error, fmt survives a nil pointer in the error.
	text := fmt.Sprint(failure)
	o := outcome{kind: outcomeFailed, text: []byte(shortText(text))}
	if v := (*verdict)(nil); errors.As(failure, &v) {
		if o.delayMS, o.isRefusal = v.delayMS, v.refuses; v.postpones {
			o.kind = outcomePostponed
		}
		if failure == error(v) && v.cause != nil {
			failure = v.cause
		}
	}
	if detailed := fmt.Sprintf("%+v", failure); detailed != text {
		o.traceback = shortText(detailed)
	}
	return o
}

func shortText(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), errorBytesMax)], "\uFFFD")
}

// isFinal returns true if the job must not run again. Any other job's next delivery is its retry.
func (o outcome) isFinal() bool {
	return o.kind == outcomeDone || o.kind == outcomeFailed && o.delayMS == delayNever
}

func (o outcome) way() way {
	switch {
	case o.kind == outcomeDone:
		return wayResult
	case o.kind == outcomePostponed:
		return wayNack
	}
	return wayFail
}

// fields returns the body of a finish.
func (o outcome) fields(d *Delivery, messages span) []byte {
	fields := wire.NewBody(d.queueID).U64(d.lease).U32(uint32(messages.first)).
		U32(uint32(messages.count)).U32(uint32(o.kind)).U32(o.delayMS).U32(o.deliveriesMax)
	return append(fields.U32(uint32(len(o.text))), o.text...).Text(o.traceback)
}

func (d *Delivery) finish(ctx context.Context, index int, o outcome) (verdicts, error) {
	if o.kind == outcomeProgress {
		if err := checkLength("a message about the progress", o.text); err != nil {
			return verdicts{}, err
		}
	}
	if len(o.text) > resultBytesMax {
		return verdicts{}, refusal(ErrTooLarge, "the result has %d bytes, and may have %d for a "+
			"call and %d otherwise", len(o.text), resultBytesMax, payloadBytesMax)
	}
	var answer verdicts
	var err error
	if o.isRefusal {
		var passed string
		answer.isRepeat, err = d.control(ctx, "refuse", object{"index": index}, &passed)
		switch {
		case err != nil:
			return answer, err
		case passed == "returned":
			answer.Count = 1
			return answer, nil
		}
	}
	if o.kind != outcomePostponed {
		finished, err := d.send(ctx, wire.Finish, o.fields(d, span{index, 1}))
		finished.isRepeat = finished.isRepeat || answer.isRepeat
		finished.isLastRefusal = o.isRefusal && err == nil
		return finished, err
	}
	var leased bool
	postpone := object{"index": index, "delay_ms": o.delayMS}
	if answer.isRepeat, err = d.control(ctx, "postpone", postpone, &leased); leased {
		answer.Count = 1
	} else if err == nil {
		answer.Stale = 1
	}
	return answer, err
}
