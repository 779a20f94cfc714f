package ringway_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"syscall"
	"testing"
	"time"

	"ringway"
)

func logTo(log *lockedText) ringway.Option {
	return ringway.WithLogger(slog.New(slog.NewTextHandler(log, nil)))
}

func TestOptionsReturnIfAnotherProgramDeclaresFirstAfterARestart(t *testing.T) {
	ctx := begin(t)
	server, log := serve(t, "--queue-lease", "2m"), &lockedText{}
	client, own := connect(t, server.Address, logTo(log)), ringway.QueueDeliveriesMax(3)
	plain := must(client.Declare(ctx, "plain", own, tracked))(t)
	chosen := must(client.Declare(ctx, "chosen", own))(t)
	check(t, plain.DeclareGroup(ctx, "audit", ringway.FromLatest()))
	check(t, must(client.Declare(ctx, "opened", own))(t).DeclareGroup(ctx, "audit"))

	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	other := connect(t, server.Address)
	put(ctx, t, must(other.Declare(ctx, "plain"))(t), "early")
	must(other.Declare(ctx, "opened"))(t)
	must(other.Declare(ctx, "chosen", ringway.QueueLease(time.Hour)))(t)

	options := must(plain.Options(ctx))(t)
	equal(t, []any{options["deliveries_max"], options["track_ms"]}, []any{3., 36e5})
	d := must(plain.Take(ctx, 1, ringway.InGroup("audit"), ringway.Wait(0)))(t)
	equal(t, payloads(d.Messages), []string{"early"})
	equal(t, stats(ctx, t, must(client.Open(ctx, "opened"))(t)).Groups, 2)
	equal(t, must(chosen.Options(ctx))(t)["deliveries_max"], 16.)
	contains(t, log.String(), "deliveries_max 16 instead of 3")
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
	contains(t, err.Error(), fmt.Sprintf("%q exists with dedup_ms 3600000 instead of 0, "+
		"lease_ms 30000 instead of 1000:", name))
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
