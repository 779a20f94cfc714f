package ringway

import (
	"context"
	"slices"
	"strconv"
	"strings"
)

// StepResult returns the result of an earlier step, in the job of a workflow's step. It is empty if
// that step was skipped, and in a job that a test has created itself. The error is [ErrInvalidName]
// if the workflow has no such step, and [ErrConflict] if the step is not done.
//
// A message has the results of the steps in its `results`. For any other step the client asks the
// server, which needs the permission to take from the queue of the workflow.
func (j *Job) StepResult(ctx context.Context, step string) ([]byte, error) {
	if j.run == nil {
		return nil, nil
	}
	return j.stepResult(ctx, j.run.pool.queue.client, step)
}

// StepResult is like [Job.StepResult] for a message of the delivery.
func (d *Delivery) StepResult(ctx context.Context, index int, step string) ([]byte, error) {
	if err := d.checkIndex(index); err != nil {
		return nil, err
	}
	return d.Messages[index].stepResult(ctx, d.queue.client, step)
}

func (r *Record) stepResult(ctx context.Context, c *Client, step string) ([]byte, error) {
	if result, found := r.lookUp("ringway-result-" + step); found {
		return slices.Clone(result), nil
	}
	// The correlation of a step is ID/STEP/ATTEMPT/TASK, and only the id can have slashes.
	parts := strings.Split(r.Header(headerCorrelation), "/")
	name, isStep := strings.CutSuffix(r.Header(headerReplyTo), workflowSuffix)
	if len(parts) < 4 || !isStep {
		return nil, refusal(ErrInvalidOption, "the job is not a step of a workflow")
	}
	id := strings.Join(parts[:len(parts)-3], "/")
	instance, err := c.Workflow(name).Instance(ctx, id)
	if err != nil {
		cause := "is unknown, was skipped, or is not among the `results` of this step"
		if slices.Contains(strings.Split(r.Header("ringway-omitted"), ","), step) {
			cause = "has a long result"
		}
		return nil, about(err, "the step %q %s, and asking the workflow for it has failed",
			step, cause)
	}
	if strconv.FormatInt(instance.StartedAt.UnixMilli(), 16) != r.Header("ringway-run") {
		return nil, refusal(ErrNoSuchInstance, "a later instance has replaced %q", id)
	}
	index := slices.IndexFunc(instance.Steps, func(it Step) bool { return it.Name == step })
	if index < 0 {
		return nil, refusal(ErrInvalidName, "the workflow %q has no step %q", name, step)
	}
	if state := instance.Steps[index].State; state != "done" && state != "skipped" {
		return nil, refusal(ErrConflict, "the step %q has no result, since its state is %q: "+
			"name it in the `after` of this step", step, state)
	}
	return instance.Steps[index].Result, nil
}
