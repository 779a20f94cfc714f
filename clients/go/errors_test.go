package ringway_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"ringway"
)

func TestADeadlineWithoutAServerNamesTheAddressAndTheCause(t *testing.T) {
	ctx := begin(t)
	server := serve(t)
	known := must(connect(t, server.Address).Declare(ctx, "jobs"))(t)
	subscription := must(known.Subscribe(ctx, 1))(t)
	server.Stop(syscall.SIGKILL)
	requests := []func(context.Context) error{
		func(ctx context.Context) error { return errorOf(subscription.Next(ctx)) },
	}
	for _, q := range []*ringway.Queue{known, connect(t, server.Address).Queue("jobs")} {
		requests = append(requests,
			func(ctx context.Context) error { return errorOf(q.Put(ctx, nil)) },
			func(ctx context.Context) error { return errorOf(q.Call(ctx, nil)) },
			func(ctx context.Context) error { return errorOf(q.Take(ctx, 1)) })
	}
	for _, request := range requests {
		// On a busy machine, the deadline can pass before an attempt to connect has failed.
		until(ctx, t, "the error has the cause", func() bool {
			short, cancel := context.WithTimeout(ctx, 30*time.Millisecond)
			defer cancel()
			err := request(short)
			return errors.Is(err, context.DeadlineExceeded) &&
				errors.Is(err, syscall.ECONNREFUSED) && errors.Is(err, ringway.ErrUnavailable) &&
				strings.Contains(err.Error(), server.Address)
		})
	}
}

func TestDurationsWithoutAUnitAreRefused(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueSetting("lease_ms", time.Minute))
	put(ctx, t, q, "a", ringway.Delay(30))
	d := must(q.Take(ctx, 1))(t)
	equal(t, d.Lease, time.Minute)
	for _, err := range []error{
		errorOf(connect(t, shared.Address).Declare(ctx, newName(), ringway.QueueLease(30))),
		q.Alter(ctx, ringway.QueueTTL(30)),
		errorOf(q.Put(ctx, nil, ringway.TTL(30))),
		errorOf(q.Take(ctx, 1, ringway.Lease(30))),
		errorOf(q.Subscribe(ctx, 1, ringway.Lease(30))),
		errorOf(d.Extend(ctx, 30)),
		q.Work(ctx, 1, echo, ringway.DrainTimeout(30)),
		errorOf(ringway.New(shared.Address, ringway.WithConnectTimeout(30))),
	} {
		is(t, err, ringway.ErrInvalidOption)
		contains(t, err.Error(), "time.Second")
	}
}

func TestNoErrorOrLogLineHasTheToken(t *testing.T) {
	ctx := begin(t)
	server, log := serve(t, "--token", "SECRET"), &lockedText{}
	for _, form := range []string{
		"ringway://SECRET@%s:73111", "http://SECRET@%s", "ringway://SECRET@%s/jobs",
		"ringway://SECRET:%s:7311", "ringway://%s?token=SECRET", "ringway://SECRET%%40%s",
	} {
		err := errorOf(ringway.New(fmt.Sprintf(form, server.Host)))
		is(t, err, ringway.ErrInvalidOption)
		fmt.Fprintln(log, err)
	}
	fmt.Fprintln(log, refusalOf(ctx, "ringway://SECRET2@"+server.Address))
	client := connect(t, "ringway://SECRET@"+server.Address, logTo(log))
	check(t, client.Ping(ctx))
	server.Stop(syscall.SIGKILL)
	fmt.Fprintln(log, refusalOf(ctx, "ringway://SECRET@"+server.Address))
	check(t, server.Start())
	check(t, client.Ping(ctx))
	equal(t, strings.Contains(log.String(), "SECRET"), false)
}

func TestAResultThatIsTooLargeIsLoggedAsAFailure(t *testing.T) {
	ctx := begin(t)
	log := &lockedText{}
	q := must(connect(t, shared.Address, logTo(log)).Declare(ctx, newName()))(t)
	drain := work(ctx, t, q, 1, func(_ context.Context, job *ringway.Job) error {
		job.SetResult(make([]byte, 2<<20))
		return nil
	})
	contains(t, fmt.Sprint(errorOf(q.Call(ctx, nil))), "the result has 2097152 bytes")
	check(t, drain())
	contains(t, log.String(), "a job has failed")
	equal(t, strings.Contains(log.String(), "an outcome waits"), false)
}
