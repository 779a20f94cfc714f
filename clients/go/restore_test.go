package ringway_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"ringway"
	"ringway/internal/wire"
)

func logTo(log *lockedText) ringway.Option {
	return ringway.WithLogger(slog.New(slog.NewTextHandler(log, nil)))
}

func TestOptionsReturnIfAnotherProgramDeclaresFirstAfterARestart(t *testing.T) {
	ctx := begin(t)
	server, log := serve(t, "--queue-lease", "2m"), &lockedText{}
	var network network
	client := connect(t, server.Address, logTo(log), network.option())
	own := ringway.QueueDeliveriesMax(3)
	plain := must(client.Declare(ctx, "plain", own, tracked))(t)
	chosen := must(client.Declare(ctx, "chosen", own, ringway.QueueLease(time.Hour)))(t)
	check(t, plain.DeclareGroup(ctx, "audit", ringway.FromLatest()))
	check(t, must(client.Declare(ctx, "opened", own))(t).DeclareGroup(ctx, "audit"))

	network.down.Store(true)
	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	other := connect(t, server.Address)
	put(ctx, t, must(other.Declare(ctx, "plain"))(t), "early")
	must(other.Declare(ctx, "opened"))(t)
	must(other.Declare(ctx, "chosen", ringway.QueueDeliveriesMax(9)))(t)
	network.down.Store(false)

	options := must(plain.Options(ctx))(t)
	equal(t, []any{options["deliveries_max"], options["track_ms"]}, []any{3., 36e5})
	d := must(plain.Take(ctx, 1, ringway.InGroup("audit"), ringway.Wait(0)))(t)
	equal(t, payloads(d.Messages), []string{"early"})
	equal(t, stats(ctx, t, must(client.Open(ctx, "opened"))(t)).Groups, 2)
	options = must(chosen.Options(ctx))(t)
	equal(t, []any{options["deliveries_max"], options["lease_ms"]}, []any{9., 36e5})
	contains(t, log.String(), "deliveries_max 9 instead of 3")
}

func TestAnIdleClientRestoresAllThatItHasDeclared(t *testing.T) {
	ctx := begin(t)
	server, log := serve(t), &lockedText{}
	owner, guest := connect(t, server.Address, logTo(log)), connect(t, server.Address)
	q := must(owner.Declare(ctx, "jobs", ringway.QueueConcurrency(1)))(t)
	check(t, q.DeclareGroup(ctx, "audit"))
	check(t, q.DeleteGroup(ctx, "default"))
	check(t, q.Pause(ctx, ringway.PauseTakes))
	for _, name := range []string{"paused", "removed"} {
		must(q.SetSchedule(ctx, ringway.Schedule{Name: name, Cron: "0 3 29 2 *"}))(t)
	}
	must(q.PauseSchedule(ctx, "paused"))(t)
	must(q.RemoveSchedule(ctx, "removed"))(t)
	must(owner.Workflow("order").Define(ctx, `approve = { signal = true }`))(t)
	must(guest.Queue("jobs").Bind(ctx, "orders.*"))(t)

	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	other := connect(t, server.Address)
	seen := other.Queue("jobs")
	until(ctx, t, "all is restored", func() bool {
		var schedules []string
		for it, err := range seen.Schedules(ctx) {
			if err == nil {
				schedules = append(schedules, fmt.Sprint(it.Name, " ", it.Paused))
			}
		}
		return fmt.Sprint(schedules) == "[paused false]" &&
			errorOf(other.Workflow("order").Start(ctx, "a", nil)) == nil &&
			errorOf(other.Publish(ctx, "orders.eu", ringway.Message{})) == nil
	})
	equal(t, must(seen.Options(ctx))(t)["concurrency"], 1.)
	equal(t, stats(ctx, t, seen).Paused, 0)
	equal(t, stats(ctx, t, seen).Groups, 1)
	contains(t, log.String(), "has lost its queues")
}

func TestOnlyTheDeclarationsOfTheClientItselfReturn(t *testing.T) {
	ctx := begin(t)
	server := serve(t)
	client, other := connect(t, server.Address), connect(t, server.Address)
	q := must(client.Declare(ctx, "jobs", ringway.QueueRate("5/s")))(t)
	check(t, q.Alter(ctx, ringway.QueueRate("7/s"), ringway.QueueLease(time.Hour)))
	check(t, other.Queue("jobs").Alter(ctx, ringway.QueueConcurrency(3)))
	nightly := ringway.Schedule{Name: "nightly", Cron: "0 3 29 2 *"}
	must(q.SetSchedule(ctx, nightly))(t)
	check(t, q.DeclareGroup(ctx, "audit"))
	check(t, other.Queue("jobs").DeleteGroup(ctx, "audit"))
	is(t, q.DeleteGroup(ctx, "audit"), ringway.ErrNoSuchGroup)
	must(q.Bind(ctx, "orders"))(t)
	must(q.Unbind(ctx, "orders"))(t)
	deleted := must(client.Declare(ctx, "deleted"))(t)
	must(deleted.Delete(ctx))(t)
	order := client.Workflow("order")
	must(order.Define(ctx, `approve = { signal = true }`))(t)
	must(order.Queue().SetSchedule(ctx, nightly))(t)
	check(t, other.Close())

	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	options := must(q.Options(ctx))(t)
	equal(t, []any{options["rate"], options["lease_ms"], options["concurrency"]},
		[]any{"7/s", 36e5, 0.})
	for _, q := range []*ringway.Queue{q, order.Queue()} {
		var schedules []string
		for it, err := range q.Schedules(ctx) {
			check(t, err)
			schedules = append(schedules, fmt.Sprint(it.Name, " ", it.Paused))
		}
		equal(t, schedules, []string{"nightly false"})
	}
	equal(t, stats(ctx, t, q).Groups, 1)
	is(t, errorOf(client.Publish(ctx, "orders", ringway.Message{})), ringway.ErrUnheard)
	is(t, errorOf(deleted.Stats(ctx)), ringway.ErrNoSuchQueue)
}

func TestANewerScheduleAndDefinitionStayAfterARestart(t *testing.T) {
	ctx := begin(t)
	var network network
	server := serve(t)
	declare := func(client *ringway.Client, release string) *ringway.Workflow {
		order := client.Workflow("order")
		must(order.Define(ctx, release+` = { signal = true }`))(t)
		nightly := ringway.Schedule{Name: "nightly", Cron: "0 3 29 2 *", Payload: []byte(release)}
		must(order.Queue().SetSchedule(ctx, nightly))(t)
		return order
	}
	order := declare(connect(t, server.Address, network.option()), "old")
	network.down.Store(true)
	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	declare(connect(t, server.Address), "new")
	network.down.Store(false)
	must(order.Start(ctx, "a", nil))(t)
	check(t, order.Signal(ctx, "a", "new", nil))
	equal(t, must(order.Queue().RemoveSchedule(ctx, "nightly"))(t).Payload, []byte("new"))
}

func TestAPublishWaitsForTheBindingsOfItsClient(t *testing.T) {
	ctx := begin(t)
	var network network
	server := serve(t)
	client := connect(t, server.Address, network.option())
	for i := range 50 {
		must(must(client.Declare(ctx, fmt.Sprint("jobs-", i)))(t).Bind(ctx, "orders.*"))(t)
	}
	network.down.Store(true)
	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	until(ctx, t, "the client has noticed", func() bool { return network.refused.Load() > 0 })
	network.down.Store(false)
	equal(t, must(client.Publish(ctx, "orders.eu", ringway.Message{}))(t).Stored, 50)
}

func TestAGroupGetsAllPutsAfterARestartOrAWarning(t *testing.T) {
	for _, isLate := range []bool{false, true} {
		t.Run(fmt.Sprint("late=", isLate), func(t *testing.T) {
			ctx := begin(t)
			var network network
			server, log, dedup := serve(t), &lockedText{}, ringway.QueueDedup(time.Hour)
			q := must(connect(t, server.Address).Declare(ctx, "jobs", dedup))(t)
			auditor := connect(t, server.Address, network.option(), logTo(log))
			audit := must(auditor.Declare(ctx, "jobs"))(t)
			check(t, audit.DeclareGroup(ctx, "audit"))
			first, second := newGate(), newGate()
			work(ctx, t, q, 1, first.handle)
			work(ctx, t, audit, 1, second.handle, ringway.WorkGroup("audit"))
			network.down.Store(isLate)
			server.Stop(syscall.SIGKILL)
			check(t, server.Start())
			for range 30 {
				put(ctx, t, q, "a")
			}
			until(ctx, t, "the jobs are done", func() bool { return stats(ctx, t, q).Acks >= 30 })
			network.down.Store(false)
			// On a busy machine, the group can be late in both cases.
			until(ctx, t, "each job is audited or reported", func() bool {
				runs := second.runs.Load()
				return runs == 30 || strings.Contains(log.String(), "group=audit missed=")
			})
			if isLate {
				contains(t, log.String(), "group=audit missed=30")
			}
		})
	}
}

func TestAQueueThatWasIdleReturnsWhenItIsUsed(t *testing.T) {
	ctx := begin(t)
	client := connect(t, shared.Address)
	q := must(client.Declare(ctx, newName()))(t)
	check(t, q.DeclareGroup(ctx, "audit"))
	// The queue can be deleted between two requests of the client.
	until(ctx, t, "it has the option", func() bool {
		return q.Alter(ctx, ringway.QueueIdle(200*time.Millisecond)) == nil
	})
	until(ctx, t, "it is deleted", func() bool {
		return errors.Is(errorOf(client.Open(ctx, q.Name())), ringway.ErrNoSuchQueue)
	})
	until(ctx, t, "it takes a put", func() bool { return errorOf(q.Put(ctx, nil)) == nil })
	equal(t, stats(ctx, t, q).Groups, 2)
}

func TestWorkLeavesItsQueueToTheProgramThatDeclaresIt(t *testing.T) {
	ctx := begin(t)
	log, name, producer := &lockedText{}, newName(), connect(t, shared.Address)
	work(ctx, t, connect(t, shared.Address, logTo(log)).Queue(name), 1, echo)
	until(ctx, t, "the pool waits", func() bool {
		return strings.Contains(log.String(), "declare")
	})
	q := must(producer.Declare(ctx, name, ringway.QueueDedup(time.Hour)))(t)
	equal(t, must(q.Call(ctx, []byte("a")))(t), []byte("a"))

	err := errorOf(producer.Declare(ctx, name, ringway.QueueLease(time.Second)))
	is(t, err, ringway.ErrConflict)
	contains(t, err.Error(), fmt.Sprintf("%q: the queue exists with "+
		"lease_ms 30000 instead of 1000:", name))
}

func TestADeclarationComparesAndUpdatesOnlyItsOwnOptions(t *testing.T) {
	ctx := begin(t)
	var network network
	server := serve(t)
	older, newer := connect(t, server.Address), connect(t, server.Address, network.option())
	old := must(older.Declare(ctx, "jobs", ringway.QueueDeliveriesMax(5)))(t)
	check(t, old.Alter(ctx, ringway.QueueMessagesMax(7)))
	must(newer.Declare(ctx, "jobs", ringway.QueueDeliveriesMax(5)))(t)
	q := must(newer.Declare(ctx, "jobs", ringway.QueueDeliveriesMax(6), ringway.QueueUpdate()))(t)
	limitsOf := func(q *ringway.Queue) []any {
		options := must(q.Options(ctx))(t)
		return []any{options["deliveries_max"], options["messages_max"]}
	}
	equal(t, limitsOf(q), []any{6., 7.})

	network.down.Store(true)
	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	equal(t, limitsOf(old), []any{5., 7.})
	network.down.Store(false)
	equal(t, limitsOf(q), []any{6., 7.})
}

func TestADeletedQueueStaysDeleted(t *testing.T) {
	ctx := begin(t)
	var network network
	log, other := &lockedText{}, connect(t, shared.Address)
	client := connect(t, shared.Address, logTo(log), network.option())
	// The server must be older than the queues by more than a slow round trip.
	until(ctx, t, "the server has run for a while", func() bool {
		return time.Since(sharedStarted) > time.Second
	})
	worked, idle := must(client.Declare(ctx, newName()))(t), must(client.Declare(ctx, newName()))(t)
	work(ctx, t, worked, 1, echo)
	must(worked.Call(ctx, nil))(t)
	must(other.Queue(worked.Name()).Delete(ctx))(t)
	must(other.Queue(idle.Name()).Delete(ctx))(t)
	until(ctx, t, "the pool waits", func() bool {
		return strings.Contains(log.String(), "declare")
	})
	network.cut()
	for _, q := range []*ringway.Queue{worked, idle} {
		is(t, errorOf(q.Stats(ctx)), ringway.ErrNoSuchQueue)
	}
	must(other.Declare(ctx, worked.Name()))(t)
	must(worked.Call(ctx, nil))(t)
}

func TestQueuesAreRestoredOnAServerThatWasStartedEarlier(t *testing.T) {
	ctx := begin(t)
	var backend atomic.Value
	standby, first := serve(t), serve(t)
	backend.Store(first.Address)
	proxy := startProxy(t, first.Host, func() string { return backend.Load().(string) })
	q := must(connect(t, proxy).Declare(ctx, "jobs", ringway.QueueDedup(time.Hour)))(t)
	backend.Store(standby.Address)
	first.Stop(syscall.SIGKILL)
	put(ctx, t, q, "")
	equal(t, stats(ctx, t, connect(t, standby.Address).Queue("jobs")).Puts, 1)
}

func TestAWaitDoesNotTakeANewJobForOneThatARestartHasLost(t *testing.T) {
	ctx := begin(t)
	var backend atomic.Value
	var network network
	standby, first := serve(t), serve(t)
	backend.Store(first.Address)
	proxy := startProxy(t, first.Host, func() string { return backend.Load().(string) })
	q := must(connect(t, proxy, network.option()).Declare(ctx, "jobs", tracked))(t)
	other := must(connect(t, standby.Address).Declare(ctx, "jobs", tracked))(t)
	put(ctx, t, q, "lost")
	put(ctx, t, other, "new")
	must(other.CancelJob(ctx, "@0"))(t)
	before := network.requests(wire.Control)
	waited := inBackground(func() error { return errorOf(q.WaitJob(ctx, "@0")) })
	until(ctx, t, "the wait has found its job, and asks again", func() bool {
		return network.requests(wire.Control) >= before+2
	})
	backend.Store(standby.Address)
	first.Stop(syscall.SIGKILL)
	is(t, receive(ctx, t, waited), ringway.ErrNoSuchJob)
}

func TestADeletedQueueStaysDeletedAfterARestartWithItsData(t *testing.T) {
	ctx := begin(t)
	server := serve(t, withData...)
	q := must(connect(t, server.Address).Declare(ctx, "jobs"))(t)
	must(connect(t, server.Address).Queue("jobs").Delete(ctx))(t)
	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	is(t, errorOf(q.Stats(ctx)), ringway.ErrNoSuchQueue)
}

func TestAUserDoesNotRestoreADeletedQueue(t *testing.T) {
	ctx := begin(t)
	var network network
	folder := t.TempDir()
	users := filepath.Join(folder, "users.toml")
	token := ringway.WithToken(command(t, folder,
		"token", "create", "shop", "--users", users, "--administer", "*", "--put", "*"))
	server := serve(t, "--users", users)
	client := connect(t, server.Address, token, network.option())
	must(client.Declare(ctx, "kept"))(t)
	deleted := must(client.Declare(ctx, "deleted"))(t)
	must(connect(t, server.Address, token).Queue("deleted").Delete(ctx))(t)
	network.cut()
	is(t, errorOf(deleted.Stats(ctx)), ringway.ErrNoSuchQueue)
}

func TestACallEndsIfARestartLosesItsJob(t *testing.T) {
	ctx := begin(t)
	server := serve(t)
	q := must(connect(t, server.Address).Declare(ctx, "jobs"))(t)
	progressed := make(chan struct{}, 1)
	called := inBackground(func() error {
		return errorOf(q.CallWithProgress(ctx, nil, func([]byte) { progressed <- struct{}{} }))
	})
	// The progress shows that the call has the reply to its put.
	other := connect(t, server.Address)
	job := must(other.Queue("jobs").Take(ctx, 1))(t).Messages[0]
	put(ctx, t, other.Queue(job.Header("ringway-reply-to")), "",
		ringway.Header("ringway-correlation", job.Header("ringway-correlation")),
		ringway.Header("ringway-part", "progress"))
	receive(ctx, t, progressed)
	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	err := receive(ctx, t, called)
	is(t, err, ringway.ErrOutcomeUnknown)
	is(t, err, ringway.ErrNoSuchQueue)

	work(ctx, t, q, 1, echo)
	must(q.Call(context.WithoutCancel(ctx), nil))(t)
}

func TestAClientRemembersALimitedNumberOfQueues(t *testing.T) {
	ctx := begin(t)
	client := connect(t, shared.Address)
	q := must(client.Declare(ctx, newName()))(t)
	for i := range 70_000 {
		client.Queue(fmt.Sprint("passing-", i))
	}
	equal(t, client.Handles(), 65_536)
	equal(t, client.Queue(q.Name()) == q, true)
}
