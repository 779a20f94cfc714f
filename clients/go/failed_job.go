package ringway

import (
	"encoding/json"
	"errors"
	"fmt"
)

// FailedJob is a job that has failed for good, as the task of [OnFailure] gets it.
type FailedJob struct {
	// ID and Task are empty if the job had none.
	Queue, ID, Task string
	Attempts        int
	// Error is its last error.
	Error string
	// Payload is nil if it was too long to be passed on. The dead letter has it.
	Payload []byte
}

// Task returns the name of the job's task, or "" if there is none. A job without the header can
// name it in the field "task" of a payload in JSON.
func (j *Job) Task() string {
	var call struct{ Task string }
	if task := j.Record.Task(); task != "" || json.Unmarshal(j.Payload, &call) != nil {
		return task
	}
	return call.Task
}

// FailedJob reads the payload of a job that the server has put for [OnFailure].
func (r *Record) FailedJob() (FailedJob, error) {
	var call struct {
		Args []struct {
			FailedJob
			Text   *string `json:"payload"`
			Binary []byte  `json:"payload_base64"`
		}
	}
	if err := json.Unmarshal(r.Payload, &call); err != nil {
		return FailedJob{}, fmt.Errorf("%w: %w", errNoFailedJob, err)
	}
	if len(call.Args) != 1 || call.Args[0].Queue == "" {
		return FailedJob{}, errNoFailedJob
	}
	failed := call.Args[0]
	if failed.Payload = failed.Binary; failed.Text != nil {
		failed.Payload = []byte(*failed.Text)
	}
	return failed.FailedJob, nil
}

var errNoFailedJob = errors.New("ringway: the payload does not describe a failed job")
