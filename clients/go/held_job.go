package ringway

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync"

	"ringway/internal/wire"
)

// heldJob is a message that the program works on. A put that repeats it would be lost when the job
// ends. The server refuses that on any connection, if the put names the held message in a header.
type heldJob struct {
	identity
	// ledger and index name the message of a delivery. The job of a handler has no ledger.
	ledger *ledger
	index  int
}

// formerDedupIDBytes is how much of its deduplication id a message keeps when it dies or moves.
const formerDedupIDBytes = 1000

// heldInContext is the key of the [heldJob] in the context of a handler.
type heldInContext struct{}

// heldInFile returns the header's value for the job of a program under `ringway work`, or none.
func heldInFile() []string {
	if path := os.Getenv("RINGWAY_HOLDS_FILE"); path != "" {
		if value, _ := os.ReadFile(path); len(value) > 0 {
			return []string{string(value)}
		}
	}
	return nil
}

// heldJobs has the messages with ids in the deliveries that a client has handed out.
type heldJobs struct {
	mu   sync.Mutex
	byID map[string][]heldJob
	// added counts the jobs since the settled ones were removed, and kept the ids that stayed then.
	added, kept int
}

// ids returns the ids by which a put can repeat a message. A missing one is empty, and so is an id
// that the queue has chosen.
func (r *Record) ids() (ids [2][]byte) {
	if r.more == nil {
		return ids
	}
	if id, _ := r.lookUp(headerID); len(id) > 0 && id[0] != '@' {
		ids[0] = id
	}
	if ids[1] = r.attribute(wire.TagDedupID); len(ids[1]) == 0 {
		ids[1], _ = r.lookUp(headerFormerDedupID)
	}
	ids[1] = ids[1][:min(len(ids[1]), formerDedupIDBytes)]
	return ids
}

func (r *Record) hasIDs() bool {
	ids := r.ids()
	return len(ids[0])+len(ids[1]) > 0
}

// add notes the messages of a delivery.
func (h *heldJobs) add(d *Delivery) {
	for index := range d.Messages {
		m := &d.Messages[index]
		for _, id := range m.ids() {
			if len(id) > 0 {
				h.addJob(string(id), heldJob{identity{d.queueID, m.Sequence}, d.ledger, index})
			}
		}
	}
}

func (h *heldJobs) addJob(id string, job heldJob) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.added++; h.byID == nil || h.added > h.kept+settledJobsMax {
		kept := map[string][]heldJob{}
		isGone := func(job heldJob) bool { return job.isOver() || job.ledger.isAbandoned() }
		for id, jobs := range h.byID {
			if jobs = slices.DeleteFunc(jobs, isGone); len(jobs) > 0 {
				kept[id] = jobs
			}
		}
		h.byID, h.added, h.kept = kept, 0, len(kept)
	}
	h.byID[id] = append(h.byID[id], job)
}

func (job heldJob) isOver() bool { return job.ledger != nil && !job.ledger.mayHold(job.index) }

// nameIn returns a message with the headers that name the held messages which it may repeat: the
// job of the program or the context, and those of the client with its ids.
func (h *heldJobs) nameIn(ctx context.Context, m *Message) *Message {
	if !m.hasJobID && m.traits&hasDedupID == 0 {
		return m
	}
	var jobs []heldJob
	if own, _ := ctx.Value(heldInContext{}).(*heldJob); own != nil {
		jobs = append(jobs, *own)
	}
	ids := m.asRecord().ids()
	h.mu.Lock()
	jobs = append(append(jobs, h.byID[string(ids[0])]...), h.byID[string(ids[1])]...)
	h.mu.Unlock()
	values := heldInFile()
	for _, job := range slices.DeleteFunc(jobs, heldJob.isOver) {
		values = append(values, fmt.Sprintf("%d #%d", job.sequence, job.queue))
	}
	if len(values) == 0 {
		return m
	}
	named := *m
	named.attributes = slices.Clip(m.attributes)
	for _, value := range values {
		named.header(headerHolds, value)
	}
	return &named
}
