package ringway_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"ringway"
)

func echo(_ context.Context, job *ringway.Job) error {
	job.SetResult(job.Payload)
	return nil
}

func TestConcurrentCallsGetTheirOwnResults(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	work(ctx, t, q, 8, echo)
	together(100, func(i int) {
		payload := noise([]int{i, 200_000 + i}[i%10/9])
		if result, err := q.Call(ctx, payload); err != nil || !bytes.Equal(result, payload) {
			t.Errorf("call %d has %d bytes and the error %v", i, len(result), err)
		}
	})
}

func TestACallGetsProgressAndErrors(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	work(ctx, t, q, 1, func(ctx context.Context, job *ringway.Job) error {
		if string(job.Payload) == "huge" {
			job.SetResult(make([]byte, 2<<20))
			return nil
		}
		err := errors.Join(job.Progress(ctx, []byte("one")), job.Progress(ctx, []byte("two")))
		return ringway.Reject(errors.Join(err, errors.New("sold out")))
	})
	var progress []string
	var failed *ringway.JobFailedError
	_, err := q.CallWithProgress(ctx, nil, func(it []byte) {
		progress = append(progress, string(it))
	})
	equal(t, errors.As(err, &failed), true)
	equal(t, append(progress, failed.Reason), []string{"one", "two", "sold out"})

	equal(t, errors.As(errorOf(q.Call(ctx, []byte("huge"))), &failed), true)
	contains(t, failed.Reason, "the result cannot be stored")
}

func TestASlowCallerLosesNoProgress(t *testing.T) {
	ctx, sent := begin(t), make(chan struct{})
	q := declare(ctx, t)
	work(ctx, t, q, 1, func(ctx context.Context, job *ringway.Job) (err error) {
		defer close(sent)
		for range 1000 {
			err = errors.Join(err, job.Progress(ctx, []byte("part")))
		}
		return err
	})
	count := 0
	must(q.CallWithParts(ctx, nil, func(it ringway.Part) {
		<-sent
		count += it.Attempt
	}))(t)
	equal(t, count, 1000)
}

func TestACallEndsWithItsDeadlineAndItsJobExpires(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueDeliveriesMax(0))
	until(ctx, t, "a call was put in time", func() bool {
		short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		err := errorOf(q.Call(short, nil))
		if failed := (*ringway.JobFailedError)(nil); !errors.As(err, &failed) {
			is(t, err, context.DeadlineExceeded)
		}
		return stats(ctx, t, q).Puts > 0
	})
	until(ctx, t, "the job has expired", func() bool {
		must(q.Take(ctx, 9, ringway.Wait(0), ringway.Lease(time.Millisecond)))(t)
		return stats(ctx, t, q).Messages == 0
	})
}

func TestTheTimeToLiveOfACallEndsWithItsDeadline(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	for _, late := range []ringway.PutOption{
		ringway.Delay(time.Hour), ringway.At(time.Now().Add(time.Hour)),
	} {
		is(t, errorOf(q.Call(ctx, nil, late)), ringway.ErrInvalidOption)
	}
	deadline := time.Now().Add(3 * time.Hour)
	for _, own := range []time.Duration{0, 9 * time.Hour, time.Minute} {
		ttl := ringway.TTLUntil(deadline, ringway.Delay(time.Hour), ringway.TTL(own))
		equal(t, ttl > time.Hour && ttl <= 2*time.Hour, own != time.Minute)
	}
}

func TestTheJobOfACancelledCallIsRemoved(t *testing.T) {
	ctx := begin(t)
	plain, spread := declare(ctx, t), declare(ctx, t, ringway.QueueSpread(2))
	for _, q := range []*ringway.Queue{plain, spread} {
		for _, delay := range []time.Duration{0, time.Hour} {
			// Without an id, only a put that has its receipt can be undone.
			until(ctx, t, "the job is removed", func() bool {
				before := stats(ctx, t, q).Messages
				calling, cancel := context.WithCancel(context.Background())
				defer cancel()
				called := inBackground(func() error {
					return errorOf(q.Call(calling, nil, ringway.Delay(delay)))
				})
				until(ctx, t, "it is put", func() bool {
					return stats(ctx, t, q).Messages > before
				})
				cancel()
				err := receive(ctx, t, called)
				is(t, err, context.Canceled)
				if q == spread && errors.Is(err, ringway.ErrOutcomeUnknown) {
					return false
				}
				until(ctx, t, "it is gone", func() bool {
					return stats(ctx, t, q).Messages == before
				})
				return true
			})
		}
	}
}

func TestACallWithARepeatedDedupID(t *testing.T) {
	ctx := begin(t)
	var network network
	q := declare(ctx, t, ringway.QueueDedup(time.Hour))
	caller := connect(t, serve(t).Address, network.option())
	drain := work(ctx, t, q, 1, echo)
	must(q.Call(ctx, nil, ringway.DedupID("a")))(t)
	is(t, errorOf(q.Call(ctx, nil, ringway.DedupID("a"))), ringway.ErrConflict)
	check(t, drain())

	// A call whose own put is repeated still gets its result.
	q = must(caller.Declare(ctx, "jobs", ringway.QueueDedup(time.Hour)))(t)
	work(ctx, t, connect(t, caller.Hosts()[0]).Queue("jobs"), 1, echo)
	must(q.Call(ctx, nil))(t)
	network.deafen()
	called := inBackground(func() error { return errorOf(q.Call(ctx, nil, ringway.DedupID("b"))) })
	seen := connect(t, caller.Hosts()[0]).Queue("jobs")
	until(ctx, t, "it is done", func() bool { return stats(ctx, t, seen).Acks == 2 })
	network.cut()
	check(t, receive(ctx, t, called))
}

// After the restart, the first part is still leased to the old connection, and the last is ready.
func TestThePartsOfAResultKeepTheirOrderThroughARestart(t *testing.T) {
	ctx := begin(t)
	var network network
	server := serve(t, withData...)
	other := connect(t, server.Address)
	q := must(other.Declare(ctx, "jobs", ringway.QueueDedup(time.Hour)))(t)
	caller, result := connect(t, server.Address, network.option()), ""
	called := inBackground(func() error {
		bytes, err := caller.Queue("jobs").Call(ctx, nil)
		result = string(bytes)
		return err
	})
	job := takeAll(ctx, t, q, 1)[0]
	replies := other.Queue(job.Header("ringway-reply-to"))
	correlation := ringway.Header("ringway-correlation", job.Header("ringway-correlation"))
	network.down.Store(true)
	network.deafen()
	put(ctx, t, replies, "first ", correlation, ringway.Header("ringway-part", "more"))
	until(ctx, t, "it is pushed", func() bool { return stats(ctx, t, replies).Leased == 1 })
	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	put(ctx, t, connect(t, server.Address).Queue(replies.Name()), "last", correlation)
	network.down.Store(false)
	check(t, receive(ctx, t, called))
	equal(t, result, "first last")
}

func TestJobsAreListedRetriedAndDeleted(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, tracked)
	batch := make([]ringway.Message, 250)
	for i := range batch {
		tenant := ringway.Tenant(fmt.Sprint(i % 2))
		batch[i] = ringway.NewMessage(nil, tenant, ringway.Delay(time.Hour))
	}
	id := must(q.PutBatch(ctx, batch))(t)[0].AssignedID()
	listed := 0
	for job, err := range q.Jobs(ctx, ringway.JobFilter{State: ringway.JobScheduled, Tenant: "0"}) {
		check(t, err)
		equal(t, job.Tenant, "0")
		listed++
	}
	equal(t, listed, 125)
	must(q.RetryJob(ctx, id))(t)
	must(must(q.Take(ctx, 1, ringway.Lease(time.Hour)))(t).Finish(ctx, 0, []byte{0xff}, nil))(t)
	equal(t, finished(ctx, t, q, id), "done 1 \xff")
	is(t, errorOf(q.RetryJob(ctx, id)), ringway.ErrConflict)
	must(q.DeleteJob(ctx, id))(t)
	is(t, errorOf(q.WaitJob(ctx, id)), ringway.ErrNoSuchJob)

	equal(t, must(q.Put(ctx, nil, ringway.JobID("a")))(t).Duplicate, false)
	equal(t, must(q.Put(ctx, nil, ringway.JobID("a")))(t).Duplicate, true)
}

func TestSchedules(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	priority := 5
	rule := ringway.Schedule{
		Name: "leap", Cron: "0 3 29 2 *", Zone: "Europe/Berlin", Payload: []byte{0xff},
		Tenant: "shop", Overlap: true, SkipMissed: true,
		Priority: &priority, Headers: map[string]string{"ringway-attempts": "2"},
	}
	set := must(q.SetSchedule(ctx, rule))(t)
	equal(t, set.Schedule, rule)
	equal(t, set.NextAt.UTC().Format("01-02 15:04"), "02-29 02:00")
	id := must(q.RunSchedule(ctx, "leap"))(t).LastID
	m := takeAll(ctx, t, q, 1)[0]
	equal(t, []string{m.ID(), m.Tenant(), string(m.Payload)}, []string{id, "shop", "\xff"})
	equal(t, must(q.PauseSchedule(ctx, "leap"))(t).Paused, true)
	equal(t, must(q.ResumeSchedule(ctx, "leap"))(t).Paused, false)
	var names []string
	for schedule, err := range q.Schedules(ctx) {
		check(t, err)
		names = append(names, schedule.Name)
	}
	equal(t, names, []string{"leap"})
	must(q.RemoveSchedule(ctx, "leap"))(t)
	is(t, errorOf(q.RunSchedule(ctx, "leap")), ringway.ErrNoSuchSchedule)
	is(t, errorOf(q.SetSchedule(ctx, ringway.Schedule{Name: "a"})), ringway.ErrInvalidOption)
}

func TestWorkflows(t *testing.T) {
	ctx := begin(t)
	client, g := connect(t, shared.Address), newGate()
	steps, order := must(client.Declare(ctx, newName()))(t), client.Workflow(newName())
	equal(t, must(order.Define(ctx, strings.ReplaceAll(`
		charge = { queue = "@" }
		approve = { signal = true }
		ship = { queue = "@", after = ["charge", "approve"] }`, "@", steps.Name())))(t), 1)
	stopped := make(chan error, 1)
	work(ctx, t, steps, 2, func(ctx context.Context, job *ringway.Job) error {
		switch string(job.Payload) {
		case "wait":
			stopped <- g.handle(ctx, job)
		case "fail":
			return ringway.Reject(errors.New("declined"))
		}
		if strings.Contains(job.Header("ringway-correlation"), "/charge/") {
			job.SetResult([]byte(job.Tenant() + "()"))
			return nil
		}
		charged, first := job.StepResult(ctx, "charge")
		approved, second := job.StepResult(ctx, "approve")
		job.SetResult(fmt.Appendf(nil, "%s(%s%s)", job.Tenant(), charged, approved))
		return errors.Join(first, second)
	})
	start := func(id string, options ...ringway.StartOption) bool {
		return must(order.Start(ctx, id, []byte(id), options...))(t)
	}
	equal(t, start("a", ringway.StepTenant("shop"), ringway.StepPriority(3)), true)
	equal(t, start("a", ringway.StepTenant("shop")), false)
	check(t, order.Signal(ctx, "a", "approve", []byte{0xff}))
	done := must(order.Wait(ctx, "a"))(t)
	equal(t, []any{done.State, string(done.Input), string(done.Result), len(done.Steps)},
		[]any{ringway.InstanceDone, "a", "shop(shop()\xff)", 3})

	start("long/1")
	check(t, order.Signal(ctx, "long/1", "approve", noise(60_000)))
	equal(t, string(must(order.Wait(ctx, "long/1"))(t).Result), "(()"+string(noise(60_000))+")")

	is(t, errorOf(order.Start(ctx, "a\xff", nil)), ringway.ErrInvalidOption)
	is(t, errorOf(steps.CancelJob(ctx, "a\xff")), ringway.ErrInvalidOption)
	contains(t, errorOf(order.Start(ctx, "b", make([]byte, 2<<20))).Error(), "the input")
	contains(t, errorOf(client.Workflow("none").Start(ctx, "a", nil)).Error(), `workflow "none"`)

	start("fail")
	check(t, order.Signal(ctx, "fail", "approve", nil))
	contains(t, must(order.Wait(ctx, "fail"))(t).Stuck, "declined")
	check(t, order.Retry(ctx, "fail", ""))
	equal(t, must(order.Wait(ctx, "fail"))(t).State, ringway.InstanceFailed)
	check(t, order.Complete(ctx, "fail", "charge", []byte("cash")))
	check(t, order.Cancel(ctx, "fail"))
	equal(t, must(order.Instance(ctx, "fail"))(t).State, ringway.InstanceCancelled)

	start("wait")
	receive(ctx, t, g.begun)
	check(t, order.Stop(ctx, "wait"))
	is(t, receive(ctx, t, stopped), ringway.ErrJobCancelled)
	is(t, errorOf(order.Instance(ctx, "none")), ringway.ErrNoSuchInstance)
}
