package ringway

import (
	"context"
	"slices"
	"strconv"
	"strings"
)

// StepResult returns the result of an earlier step, in the job of a workflow's step. It is empty if
// that step was skipped, or is not among the `results` of this one.
//
// A message has only results of less than 1,000 bytes. A longer one is read from the server, which
// needs the permission to take from the queue of the workflow.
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
	if len(parts) < 4 || !slices.Contains(strings.Split(r.Header("ringway-omitted"), ","), step) {
		return nil, nil
	}
	id, workflow := strings.Join(parts[:len(parts)-3], "/"), c.Queue(r.Header(headerReplyTo))
	instance, err := (&Workflow{workflow}).Instance(ctx, id)
	if err != nil {
		return nil, about(err, "reading the long result of %q from %q", step, workflow.name)
	}
	index := slices.IndexFunc(instance.Steps, func(it Step) bool { return it.Name == step })
	run := strconv.FormatInt(instance.StartedAt.UnixMilli(), 16)
	if index < 0 || run != r.Header("ringway-run") {
		return nil, refusal(ErrNoSuchInstance, "a later instance has replaced %q", id)
	}
	return instance.Steps[index].Result, nil
}
