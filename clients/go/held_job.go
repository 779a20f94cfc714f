package ringway

import (
	"context"
	"slices"
	"strings"
	"sync"

	"ringway/internal/wire"
)

// heldJob is a job with an id of its own that the program works on. A put that repeats it is a
// duplicate, and is lost when the job ends. The server refuses that only on the connection that
// holds the job, and not in a publish or a transfer.
type heldJob struct {
	queue             *Queue
	queueID, sequence uint64
	id                string
	// ledger and index name the message of a delivery. The job of a handler has no ledger.
	ledger *ledger
	index  int
}

// heldInContext is the key of the [heldJob] in the context of a handler.
type heldInContext struct{}

// heldJobs has the jobs in the deliveries that a client has handed out.
type heldJobs struct {
	mu   sync.Mutex
	byID map[string][]heldJob
	// added counts the jobs since the settled ones were removed, and kept the ids that stayed then.
	added, kept int
}

// ownID returns the id of a job, unless the queue has chosen it.
func (r *Record) ownID() string {
	if r.more == nil {
		return ""
	}
	if id, _ := r.lookUp(headerID); len(id) > 0 && id[0] != '@' {
		return string(id)
	}
	return ""
}

// add notes the jobs of a delivery.
func (h *heldJobs) add(d *Delivery) {
	for index := range d.Messages {
		m := &d.Messages[index]
		if id := m.ownID(); id != "" {
			h.addJob(heldJob{d.queue, d.queueID, m.Sequence, id, d.ledger, index})
		}
	}
}

func (h *heldJobs) addJob(job heldJob) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.added++; h.byID == nil || h.added > h.kept+settledJobsMax {
		kept := map[string][]heldJob{}
		for id, jobs := range h.byID {
			if jobs = slices.DeleteFunc(jobs, heldJob.isOver); len(jobs) > 0 {
				kept[id] = jobs
			}
		}
		h.byID, h.added, h.kept = kept, 0, len(kept)
	}
	h.byID[job.id] = append(h.byID[job.id], job)
}

func (job heldJob) isOver() bool { return !job.ledger.mayHold(job.index) }

// repeatedBy returns the jobs of the client and of a handler's context that have a message's id.
func (h *heldJobs) repeatedBy(ctx context.Context, m *Message) []heldJob {
	if !m.hasJobID {
		return nil
	}
	record := m.asRecord()
	if _, keepsEarlier := record.lookUp(headerKeepEarlier); keepsEarlier {
		return nil
	}
	id := record.ID()
	h.mu.Lock()
	jobs := slices.DeleteFunc(slices.Clone(h.byID[id]), heldJob.isOver)
	h.mu.Unlock()
	if own, _ := ctx.Value(heldInContext{}).(*heldJob); own != nil && own.id == id {
		jobs = append(jobs, *own)
	}
	return jobs
}

// checkHeld refuses a message with the id of a job that the program holds in this queue.
func (q *Queue) checkHeld(ctx context.Context, m *Message) error {
	for _, job := range q.client.held.repeatedBy(ctx, m) {
		found, err := q.find(ctx, nil)
		if err == nil && found.id == job.queueID {
			err = q.client.refuseIfUnfinished(ctx, job)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkHeld refuses a publish with the id of a job that the program holds in a bound queue.
func (c *Client) checkHeld(ctx context.Context, name string, messages []Message) error {
	patterns := map[uint64][]string{}
	matchesName := func(pattern string) bool { return matches(pattern, name) }
	for i := range messages {
		for _, job := range c.held.repeatedBy(ctx, &messages[i]) {
			var err error
			if _, isKnown := patterns[job.queueID]; !isKnown {
				patterns[job.queueID], err = c.patternsOf(ctx, job)
			}
			if err == nil && slices.ContainsFunc(patterns[job.queueID], matchesName) {
				err = c.refuseIfUnfinished(ctx, job)
			}
			if err != nil {
				return aboutMessage(err, i, messages)
			}
		}
	}
	return nil
}

// patternsOf returns the bindings of a job's queue. A user who may not list them gets those that
// the client has made.
func (c *Client) patternsOf(ctx context.Context, job heldJob) (patterns []string, err error) {
	for cursor, more := uint64(0), true; more && err == nil; more = cursor != 0 {
		var body []byte
		page := request{kind: wire.Bindings, body: wire.NewBody(cursor).U32(pageEntriesMax)}
		if body, err = c.do(ctx, &page); err != nil {
			break
		}
		r := wire.NewReader(body)
		cursor = r.U64()
		for range r.Count(r.U32(), 9) {
			if queueID, pattern := r.U64(), r.Text(); queueID == job.queueID {
				patterns = append(patterns, pattern)
			}
		}
		err = r.Err()
	}
	if !refusedWith(err, ErrForbidden) {
		return patterns, err
	}
	for it := range c.Queue(job.queue.name).savedRecipe().extras {
		if it.kind == extraBinding {
			patterns = append(patterns, it.name)
		}
	}
	return patterns, nil
}

// refuseIfUnfinished asks the server, since the id is free if another group has finished the job.
func (c *Client) refuseIfUnfinished(ctx context.Context, job heldJob) error {
	var shown struct {
		State    JobState
		Sequence uint64
	}
	r := request{kind: wire.Control, body: wire.NewBody(job.queueID)}
	r.partition = wire.PartitionOf(job.queueID)
	switch err := c.doJSON(ctx, &r, "show", job.id, &shown); {
	case refusedWith(err, ErrForbidden):
	case refusedWith(err, ErrNoSuchJob, ErrNoSuchQueue, ErrUnsupported):
		return nil
	case err != nil || shown.State.Finished() || shown.Sequence != job.sequence:
		return err
	}
	return refusal(ErrConflict, "this worker holds the job %q, so the put would be lost when the "+
		"job ends: choose another id, postpone the job, or add KeepEarlier to drop the put", job.id)
}

// matches returns true if a binding with this pattern gets what is published under a name.
func matches(pattern, name string) bool {
	for ; pattern != ""; pattern = pattern[1:] {
		switch word := strings.IndexAny(name+".", "./"); {
		case pattern == ">":
			return name != ""
		case pattern[0] == '*' && word > 0:
			name = name[word:]
		case name != "" && pattern[0] == name[0]:
			name = name[1:]
		default:
			return false
		}
	}
	return name == ""
}
