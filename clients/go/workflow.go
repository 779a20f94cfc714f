package ringway

import (
	"context"
	"strings"
	"time"

	"ringway/internal/wire"
)

const workflowSuffix = ".flow"

// Workflow is the handle of a graph of steps, each of which is a job in a queue. docs/workflows.md
// describes its definition. It is safe for concurrent use.
type Workflow struct {
	queue *Queue
}

// InstanceState is the state of a run of a workflow.
type InstanceState string

// The states of an instance.
const (
	InstanceRunning   InstanceState = "running"
	InstanceDone      InstanceState = "done"
	InstanceFailed    InstanceState = "failed"
	InstanceCancelled InstanceState = "cancelled"
)

// Instance is a run of a workflow. Fields without a value are zero.
type Instance struct {
	ID string
	// Version is that of the definition with which it was started.
	Version int
	State   InstanceState
	// Stuck says why it does not continue by itself.
	Stuck              string
	StartedAt, EndedAt time.Time
	Input, Result      []byte
	Steps              []Step
}

// Step is the state of a step of an instance.
type Step struct {
	Name, Queue string
	// State is "waiting", "running", "done", "failed" or "skipped".
	State    string
	Attempts int
	Since    time.Time
	// Reason says why it has failed, or is not in its queue yet.
	Reason string
	Result []byte
}

// StartOption is an option of [Workflow.Start].
type StartOption func(fields map[string]any)

// StepTenant gives all steps of an instance this tenant.
func StepTenant(tenant string) StartOption {
	return func(fields map[string]any) { fields["tenant"] = tenant }
}

// StepPriority gives all steps of an instance this priority, from 0 to 7.
func StepPriority(priority int) StartOption {
	return func(fields map[string]any) { fields["priority"] = priority }
}

func (q *Queue) isWorkflow() bool { return strings.HasSuffix(q.name, workflowSuffix) }

// Workflow returns the handle of a workflow without asking the server.
func (c *Client) Workflow(name string) *Workflow {
	return &Workflow{c.Queue(name + workflowSuffix)}
}

// Queue returns the queue NAME.flow. Each message there starts an instance, so the queue can have
// schedules and be called.
func (w *Workflow) Queue() *Queue { return w.queue }

// Define creates the workflow from its definition in TOML, or replaces the definition for new
// instances. It returns the version.
func (w *Workflow) Define(ctx context.Context, definition string) (version int, err error) {
	if _, err := w.queue.client.Declare(ctx, w.queue.name); err != nil {
		return 0, err
	}
	var defined struct{ Version int }
	if err = w.do(ctx, "define", definition, &defined); err == nil {
		w.queue.keepJSON(extra{extraDefinition, w.queue.name}, "define", definition, true)
	}
	return defined.Version, err
}

// Start starts the instance with an id. It returns false if that instance exists, which also
// happens if the client has repeated the request after a lost reply.
func (w *Workflow) Start(
	ctx context.Context, id string, input []byte, options ...StartOption,
) (started bool, err error) {
	if err := checkLength("the input of a workflow", input); err != nil {
		return false, err
	}
	start := object{}
	for _, option := range options {
		option(start)
	}
	withoutEmpty(start)["id"] = id
	var answer struct{ Started bool }
	err = w.do(ctx, "start", withBytes(start, "input", input), &answer)
	return answer.Started, err
}

// Signal gives a step that waits for a signal its result, also before the step has begun.
func (w *Workflow) Signal(ctx context.Context, id, step string, result []byte) error {
	return w.setResult(ctx, "signal", id, step, result)
}

// Complete sets the result of any step that is not done.
func (w *Workflow) Complete(ctx context.Context, id, step string, result []byte) error {
	return w.setResult(ctx, "complete", id, step, result)
}

func (w *Workflow) setResult(ctx context.Context, field, id, step string, result []byte) error {
	if err := checkLength("the result of a step", result); err != nil {
		return err
	}
	return w.do(ctx, field, withBytes(object{"id": id, "step": step}, "result", result), nil)
}

// Retry sends a step again. With an empty name, it sends all that have failed or are lost.
func (w *Workflow) Retry(ctx context.Context, id, step string) error {
	retry := withoutEmpty(object{"step": step})
	retry["id"] = id
	return w.do(ctx, "retry", retry, nil)
}

// Cancel ends an instance. Steps that have begun run to their end.
func (w *Workflow) Cancel(ctx context.Context, id string) error {
	return w.do(ctx, "cancel", object{"id": id}, nil)
}

// Stop is like [Workflow.Cancel], and also cancels the steps that pools have begun.
func (w *Workflow) Stop(ctx context.Context, id string) error {
	return w.do(ctx, "cancel", object{"id": id, "stop": true}, nil)
}

// Instance returns the state of an instance, or [ErrNoSuchInstance].
func (w *Workflow) Instance(ctx context.Context, id string) (*Instance, error) {
	var instance instanceJSON
	if err := w.do(ctx, "show", id, &instance); err != nil {
		return nil, err
	}
	return instance.info(), nil
}

// Wait returns an instance when it is done, has failed or was cancelled.
func (w *Workflow) Wait(ctx context.Context, id string) (*Instance, error) {
	r := request{kind: wire.Workflow, class: classSleep}
	for {
		wait := object{"id": id, "wait_ms": millis(withinDeadline(ctx, sleepMax))}
		var instance instanceJSON
		if err := w.queue.doJSON(ctx, r, "wait", wait, &instance); err != nil {
			return nil, err
		}
		if instance.State != InstanceRunning {
			return instance.info(), nil
		}
	}
}

func (w *Workflow) do(ctx context.Context, field string, value, answer any) error {
	return w.queue.doJSON(ctx, request{kind: wire.Workflow}, field, value, answer)
}

type instanceJSON struct {
	ID, Stuck, Input string

	Version     int
	State       InstanceState
	StartedMS   int64  `json:"started_ms"`
	EndedMS     int64  `json:"ended_ms"`
	InputBase64 []byte `json:"input_base64"`
	resultJSON
	Steps []struct {
		Name, Queue, State, Reason string

		Attempts int
		SinceMS  int64 `json:"since_ms"`
		resultJSON
	}
}

func (j *instanceJSON) info() *Instance {
	instance := &Instance{
		ID: j.ID, Version: j.Version, State: j.State, Stuck: j.Stuck,
		StartedAt: timeOf(j.StartedMS), EndedAt: timeOf(j.EndedMS),
		Input: bytesOf(j.Input, j.InputBase64), Result: j.result(),
	}
	for _, it := range j.Steps {
		instance.Steps = append(instance.Steps, Step{
			Name: it.Name, Queue: it.Queue, State: it.State, Attempts: it.Attempts,
			Since: timeOf(it.SinceMS), Reason: it.Reason, Result: it.result(),
		})
	}
	return instance
}
