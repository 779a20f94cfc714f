package ringway

import (
	"context"
	"iter"
	"time"

	"ringway/internal/wire"
)

// Schedule puts a message at each time of a cron expression. In the queue of a workflow, the
// message starts an instance.
type Schedule struct {
	// Name is unique within the queue.
	Name string
	// Cron has five fields, six with the second in front, or a word such as "@daily".
	Cron string
	// Zone is a time zone such as "Europe/Berlin", or empty for UTC.
	Zone    string
	Payload []byte
	Tenant  string
	// Overlap lets it run although its previous job is not finished.
	Overlap bool
	// SkipMissed leaves out times that are over a minute ago. Otherwise they have one run together.
	SkipMissed bool
	// Priority is from 0 to 7. If it is nil, a task gets the priority that most messages of the
	// queue have had, and any other message 0.
	Priority *int
	// Headers are those of the messages. Of the reserved names, they may have "ringway-task",
	// "ringway-attempts", "ringway-timeout" (in milliseconds) and "ringway-on-failure".
	Headers map[string]string
}

// ScheduleInfo is a schedule with its state. Fields without a value are zero.
type ScheduleInfo struct {
	Schedule
	Paused bool
	NextAt time.Time
	// LastAt and LastID describe the last run that has put a message.
	LastAt time.Time
	LastID string
	// RefusedAt and RefusedReason describe the last run that has put none.
	RefusedAt     time.Time
	RefusedReason string
}

// SetSchedule creates a schedule of the queue, or replaces the one with this name.
func (q *Queue) SetSchedule(ctx context.Context, s Schedule) (*ScheduleInfo, error) {
	if err := checkLength("the payload of a schedule", s.Payload); err != nil {
		return nil, err
	}
	rule := withoutEmpty(object{"zone": s.Zone, "tenant": s.Tenant})
	rule["name"], rule["cron"] = s.Name, s.Cron
	rule["overlap"], rule["skip_missed"] = s.Overlap, s.SkipMissed
	if s.Priority != nil {
		rule["priority"] = *s.Priority
	}
	if len(s.Headers) > 0 {
		rule["headers"] = s.Headers
	}
	rule = withBytes(rule, "payload", s.Payload)
	info, err := q.scheduleRequest(ctx, request{}, "set_schedule", rule)
	if err == nil {
		q.keepJSON(extra{extraSchedule, s.Name}, "set_schedule", rule, true)
	}
	return info, err
}

// PauseSchedule lets a schedule leave out its times.
func (q *Queue) PauseSchedule(ctx context.Context, name string) (*ScheduleInfo, error) {
	return q.scheduleRequest(ctx, request{}, "pause_schedule", name)
}

// ResumeSchedule lets a paused schedule continue with its next time.
func (q *Queue) ResumeSchedule(ctx context.Context, name string) (*ScheduleInfo, error) {
	return q.scheduleRequest(ctx, request{}, "resume_schedule", name)
}

// RunSchedule runs a schedule now, in addition to its times.
func (q *Queue) RunSchedule(ctx context.Context, name string) (*ScheduleInfo, error) {
	return q.scheduleRequest(ctx, request{once: true}, "run_schedule", name)
}

// RemoveSchedule deletes a schedule, and returns it as it was.
func (q *Queue) RemoveSchedule(ctx context.Context, name string) (*ScheduleInfo, error) {
	info, err := q.scheduleRequest(ctx, request{once: true}, "remove_schedule", name)
	if mayBeRemoved(err) {
		q.keep(extra{extraSchedule, name}, nil, false)
	}
	return info, err
}

// Schedules lists the schedules of the queue by their names. An error ends the sequence.
func (q *Queue) Schedules(ctx context.Context) iter.Seq2[*ScheduleInfo, error] {
	return paged(func(after string) (schedules []*ScheduleInfo, next string, err error) {
		var page struct {
			Schedules []scheduleJSON
			Next      struct{ After string }
		}
		err = q.control(ctx, "schedules", withoutEmpty(object{"after": after}), &page)
		for _, schedule := range page.Schedules {
			schedules = append(schedules, schedule.info())
		}
		return schedules, page.Next.After, err
	})
}

func (q *Queue) scheduleRequest(
	ctx context.Context, r request, field string, value any,
) (*ScheduleInfo, error) {
	var schedule scheduleJSON
	r.kind = wire.Control
	if err := q.doJSON(ctx, r, field, value, &schedule); err != nil {
		return nil, err
	}
	return schedule.info(), nil
}

type scheduleJSON struct {
	Rule struct {
		Name, Cron, Zone, Payload, Tenant string

		PayloadBase64 []byte `json:"payload_base64"`
		Overlap       bool
		SkipMissed    bool `json:"skip_missed"`
	}
	Priority      *int
	Headers       map[string]string
	Paused        bool
	NextMS        int64 `json:"next_ms"`
	Last, Refused struct {
		AtMS       int64 `json:"at_ms"`
		ID, Reason string
	}
}

func (s *scheduleJSON) info() *ScheduleInfo {
	rule := &s.Rule
	return &ScheduleInfo{
		Schedule: Schedule{
			Name: rule.Name, Cron: rule.Cron, Zone: rule.Zone, Tenant: rule.Tenant,
			Payload: bytesOf(rule.Payload, rule.PayloadBase64),
			Overlap: rule.Overlap, SkipMissed: rule.SkipMissed,
			Priority: s.Priority, Headers: s.Headers,
		},
		Paused: s.Paused, NextAt: timeOf(s.NextMS), LastAt: timeOf(s.Last.AtMS), LastID: s.Last.ID,
		RefusedAt: timeOf(s.Refused.AtMS), RefusedReason: s.Refused.Reason,
	}
}
