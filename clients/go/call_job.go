package ringway

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"ringway/internal/wire"
)

// callJob is the job of a call, as its caller knows it.
type callJob struct {
	queue *Queue
	found *foundQueue
	call  *call
	// id is that of the job or its instance, or empty. isGenerated says that no other job has it.
	id          string
	isGenerated bool
	receipt     Receipt
	storedAt    time.Time
	// isStored is true if the receipt is that of this job, and isDoubted if it may lack one.
	isStored, isDoubted bool
}

// put stores the job, with an id unless its queue is spread.
func (j *callJob) put(ctx context.Context, payload []byte, options []PutOption) error {
	options = append(slices.Clip(options), Header(headerReplyTo, j.call.replyTo),
		Header(headerCorrelation, j.call.correlation), Header(headerParts, "1"))
	m, q := NewMessage(payload, options...), j.queue
	if deadline, ok := ctx.Deadline(); ok {
		m.expireAt(deadline)
	} else if m.asRecord().attribute(wire.TagTTL) == nil {
		m.number(wire.TagTTL, millis(callTTL))
	}
	j.id = m.asRecord().ID()
	if j.id == "" && j.found.Parts == 1 && !strings.HasSuffix(q.name, ".dead") {
		named := m
		named.attributes = slices.Clip(m.attributes)
		j.id, j.isGenerated = "call-"+randomName(), true
		named.header(headerID, j.id)
		err := j.store(ctx, &named)
		if !refusedWith(err, ErrUnsupported) && err != errAttributesTooLarge {
			return err
		}
		j.id, j.isGenerated = "", false // the queue was spread
	}
	return j.store(ctx, &m)
}

func (j *callJob) store(ctx context.Context, m *Message) (err error) {
	j.receipt, err = j.queue.put(ctx, m)
	if j.found = j.queue.found.Load(); err != nil {
		j.isDoubted = isOutcomeUnknown(err)
		return err
	}
	if j.receipt.Duplicate && !j.receipt.repeated {
		return refusal(ErrConflict, "the call has not put a job, since the queue %q has had one "+
			"with its DedupID: only the first caller gets the result", j.queue.name)
	}
	j.isStored, j.storedAt = true, time.Now()
	return nil
}

// expireAt lets the time to live end at a deadline, unless it ends earlier. The server counts it
// from when the message is ready.
func (m *Message) expireAt(deadline time.Time) {
	number := func(tag wire.Tag) int64 {
		return int64(wire.NewReader(m.asRecord().attribute(tag)).U64())
	}
	delay := max(number(wire.TagDelay), number(wire.TagTime)-time.Now().UnixMilli())
	ttl := max(millis(time.Until(deadline)), 1) - delay
	if ttl <= 0 {
		m.err = refusal(ErrInvalidOption, "the job of the call would be due after its deadline")
	}
	if own := number(wire.TagTTL); own == 0 {
		m.number(wire.TagTTL, min(ttl, delayMSMax))
	} else if own > ttl && ttl > 0 {
		copy(m.asRecord().attribute(wire.TagTTL), wire.NewBody(uint64(ttl)))
	}
}

// checkLost returns an error if the job has vanished with its queue, so that no answer can come.
func (j *callJob) checkLost(ctx context.Context) error {
	if !refusedWith(j.queue.client.checkExists(ctx, j.found.id), ErrNoSuchQueue) {
		return nil
	}
	return outcomeUnknown(refusal(ErrNoSuchQueue,
		"the job was lost with the queue %q: was the server restarted with --in-memory?",
		j.queue.name))
}

// withdraw removes the job of an abandoned call in the background, unless it is running, and then
// ends the call. It returns false if there is no job to remove.
func (j *callJob) withdraw(cause error) bool {
	if !j.isStored && !(j.isDoubted && (j.isGenerated || !j.queue.isWorkflow())) {
		return false
	}
	c, level := j.queue.client, slog.LevelWarn
	if cause == context.DeadlineExceeded && !j.queue.isWorkflow() {
		level = slog.LevelDebug // the job also expires by itself
	}
	c.cleanUp(func() {
		defer j.call.end()
		err := j.remove(c.ctx)
		if err != nil && !refusedWith(err, ErrNoSuchInstance, ErrNoSuchQueue) {
			c.config.logger.Log(c.ctx, level, "ringway: the job of an abandoned call may still run",
				"queue", j.queue.name, "error", err)
		}
	})
	return true
}

func (j *callJob) remove(ctx context.Context) error {
	if !j.queue.isWorkflow() || j.id == "" {
		call := object{"reply_to": j.call.replyTo, "correlation": j.call.correlation}
		if j.id != "" {
			call["id"] = j.id
		} else if j.isStored {
			// Otherwise it would stay until its turn. This needs the permission to administer.
			if removed, _ := j.removeMessage(ctx); removed {
				return nil
			}
		}
		return j.queue.control(ctx, "withdraw", call, nil)
	}
	// A put without a reply may still be on its way.
	for end := time.Now().Add(pauseMax); ; {
		isLast := j.isStored || time.Now().After(end)
		err := j.cancelInstance(ctx)
		if isLast || !refusedWith(err, ErrNoSuchInstance) ||
			sleep(ctx, pauseMax) != nil {
			return err
		}
	}
}

// removeMessage removes the job by its sequence. It returns false if that is leased or gone.
func (j *callJob) removeMessage(ctx context.Context) (bool, error) {
	// This request must not follow the name, since a new queue has the same sequences.
	fields := wire.NewBody(j.found.id).U32(1).U32(0).U64(j.receipt.Sequence)
	counts, err := parseNumber(j.queue.client.do(ctx,
		&request{kind: wire.Remove, body: fields, partition: wire.PartitionOf(j.found.id)}))
	return uint32(counts) > 0, err
}

// cancelInstance is needed after a deadline too, since steps do not inherit the time to live.
func (j *callJob) cancelInstance(ctx context.Context) error {
	var removal error
	if j.isStored {
		// The message is still there if it has a delay, or if the workflow is paused.
		var removed bool
		removed, removal = j.removeMessage(ctx)
		if removed || refusedWith(removal, ErrNoSuchQueue) {
			return nil
		}
	}
	if !j.isGenerated {
		// If the instance with this id belongs to another caller, an answer says so at once.
		sleep(ctx, pauseMax-time.Since(j.storedAt))
		if isClosed(j.call.done) {
			return nil
		}
	}
	err := (&Workflow{j.queue}).Cancel(ctx, j.id)
	switch {
	case refusedWith(err, ErrConflict):
		return nil // the instance has ended
	case refusedWith(err, ErrNoSuchInstance) && removal != nil:
		return removal
	}
	return err
}
