package ringway

import (
	"cmp"
	"context"
	"encoding/base64"
	"iter"
	"math/rand/v2"
	"strings"
	"time"
	"unicode/utf8"

	"ringway/internal/wire"
)

// JobState is a state in the life of a job. docs/jobs.md shows how they follow each other.
type JobState string

// The states of a job. The last five are finished.
const (
	JobScheduled  JobState = "scheduled"
	JobWaiting    JobState = "waiting"
	JobRunning    JobState = "running"
	JobRetrying   JobState = "retrying"
	JobCancelling JobState = "cancelling"
	JobDone       JobState = "done"
	JobDead       JobState = "dead"
	JobCancelled  JobState = "cancelled"
	JobExpired    JobState = "expired"
	JobRemoved    JobState = "removed"
)

// Finished returns true if a job in this state has left its queue.
func (s JobState) Finished() bool {
	return s == JobDone || s == JobDead || s == JobCancelled || s == JobExpired || s == JobRemoved
}

// JobInfo is what the server knows about a job. Fields without a value are zero.
type JobInfo struct {
	ID                  string
	State               JobState
	Attempts            int
	Task, Tenant, Owner string
	PutAt               time.Time
	// DueAt is when a scheduled or retrying job is ready.
	DueAt   time.Time
	EndedAt time.Time
	// Errors has the last failures, oldest first.
	Errors   []JobFailure
	Progress string
	Result   []byte
	// DroppedResultBytes is the length of a result that was too long to be kept. It counts up to
	// 1 MB, since a pool sends no more.
	DroppedResultBytes int
}

// JobFailure is a failed attempt of a job.
type JobFailure struct {
	Attempt int
	At      time.Time
	Error   string
}

// JobFilter selects jobs for [Queue.Jobs]. An empty field selects all.
type JobFilter struct {
	State  JobState
	Tenant string
}

// Job returns the job with an id, or [ErrNoSuchJob]. A finished job is known only in a queue with
// [QueueTrack], or while it is a dead letter.
func (q *Queue) Job(ctx context.Context, id string) (*JobInfo, error) {
	return q.jobRequest(ctx, request{}, "show", id)
}

// CancelJob removes a job that waits. A running one becomes [JobCancelling], and the context of
// its handler ends.
func (q *Queue) CancelJob(ctx context.Context, id string) (*JobInfo, error) {
	return q.jobRequest(ctx, request{}, "cancel", id)
}

// RetryJob replays a dead job, or ends the delay of a scheduled or retrying one.
func (q *Queue) RetryJob(ctx context.Context, id string) (*JobInfo, error) {
	return q.jobRequest(ctx, request{once: true}, "retry", id)
}

// DeleteJob forgets a finished job, deletes its dead letters, and returns it as it was.
func (q *Queue) DeleteJob(ctx context.Context, id string) (*JobInfo, error) {
	return q.jobRequest(ctx, request{once: true}, "delete", id)
}

// WaitJob returns a job when it is finished, in whichever state. The wait sleeps in the server,
// and keeps to its job through restarts, and if the id is used again.
func (q *Queue) WaitJob(ctx context.Context, id string) (*JobInfo, error) {
	// The first request does not sleep, so that a later one can say that the job was found.
	wait := object{"id": id, "wait_ms": 0, "token": rand.Uint64()}
	var home uint64
	for {
		job, err := q.jobRequest(ctx, request{class: classSleep}, "wait", wait)
		// A server that has lost its queues chooses the same ids again.
		if found := q.found.Load(); err == nil && found != nil && strings.HasPrefix(id, "@") {
			if home = cmp.Or(home, found.dataset); home != found.dataset {
				return nil, refusal(ErrNoSuchJob, "the job %s was lost in a restart", id)
			}
		}
		if err != nil || job.State.Finished() {
			return job, err
		}
		wait["found"], wait["wait_ms"] = true, millis(withinDeadline(ctx, sleepMax))
	}
}

// Jobs lists the unfinished jobs, and then the finished ones, the latest first. They have no
// results, and only their last error. An error ends the sequence.
func (q *Queue) Jobs(ctx context.Context, filter JobFilter) iter.Seq2[*JobInfo, error] {
	return paged(func(after string) (jobs []*JobInfo, next string, err error) {
		var page struct {
			Jobs []jobJSON
			Next string
		}
		list := object{"state": string(filter.State), "tenant": filter.Tenant, "after": after}
		err = q.control(ctx, "jobs", withoutEmpty(list), &page)
		for _, job := range page.Jobs {
			jobs = append(jobs, job.info())
		}
		return jobs, page.Next, err
	})
}

func (q *Queue) jobRequest(
	ctx context.Context, r request, field string, value any,
) (*JobInfo, error) {
	var job jobJSON
	r.kind = wire.Control
	if err := q.doJSON(ctx, r, field, value, &job); err != nil {
		return nil, err
	}
	return job.info(), nil
}

type jobJSON struct {
	ID, Task, Tenant, Owner, Progress string

	State    JobState
	Attempts int
	PutMS    int64 `json:"put_ms"`
	DueMS    int64 `json:"due_ms"`
	EndedMS  int64 `json:"ended_ms"`
	Errors   []struct {
		Attempt int
		AtMS    int64 `json:"at_ms"`
		Error   string
	}
	resultJSON
	DroppedResultBytes int `json:"dropped_result_bytes"`
}

func (j *jobJSON) info() *JobInfo {
	info := &JobInfo{
		ID: j.ID, State: j.State, Attempts: j.Attempts, Task: j.Task, Tenant: j.Tenant,
		Owner: j.Owner, PutAt: timeOf(j.PutMS), DueAt: timeOf(j.DueMS), EndedAt: timeOf(j.EndedMS),
		Progress: j.Progress, Result: j.result(), DroppedResultBytes: j.DroppedResultBytes,
	}
	for _, it := range j.Errors {
		info.Errors = append(info.Errors, JobFailure{it.Attempt, timeOf(it.AtMS), it.Error})
	}
	return info
}

type resultJSON struct {
	Result       string
	ResultBase64 []byte `json:"result_base64"`
}

func (r resultJSON) result() []byte { return bytesOf(r.Result, r.ResultBase64) }

// bytesOf joins the two fields that JSON has for bytes.
func bytesOf(text string, decoded []byte) []byte { return append(decoded, text...) }

// withBytes sets the one of these fields that can have the bytes.
func withBytes(fields object, name string, value []byte) object {
	if utf8.Valid(value) {
		fields[name] = string(value)
	} else {
		fields[name+"_base64"] = base64.StdEncoding.EncodeToString(value)
	}
	return fields
}

// checkLength refuses bytes that are too long for a field of JSON.
func checkLength(what string, value []byte) error {
	if len(value) > payloadBytesMax {
		return refusal(ErrTooLarge, "%s has at most %d bytes, and this one has %d",
			what, payloadBytesMax, len(value))
	}
	return nil
}

func withoutEmpty(fields object) object {
	for name, value := range fields {
		if value == "" {
			delete(fields, name)
		}
	}
	return fields
}
