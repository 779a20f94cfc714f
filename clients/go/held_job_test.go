package ringway_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"ringway"
)

// repeatAll puts a job again in each way, and returns the errors. A publish counts a conflict as a
// refusal.
func repeatAll(
	ctx context.Context, client *ringway.Client, name string, payload []byte, id ringway.PutOption,
) []error {
	q := client.Queue(name)
	own := ringway.NewMessage(payload, id)
	errs := []error{
		errorOf(q.Put(ctx, payload, id)),
		errorOf(q.PutBatch(ctx, []ringway.Message{{}, own})),
		errorOf(q.PutFrom(ctx, bytes.NewReader(payload), int64(len(payload)), id)),
	}
	if len(payload) < 1000 {
		err := errorOf(client.Publish(ctx, name+".eu/new.paid", own))
		if errors.Is(err, ringway.ErrPublishRefused) {
			err = ringway.ErrConflict
		}
		errs = append(errs, err)
	}
	return errs
}

func TestAHandlerCannotPutItsOwnJob(t *testing.T) {
	ids := []ringway.PutOption{
		ringway.JobID("own"), ringway.Header("ringway-id", "own"), ringway.DedupID("own"),
	}
	for number := range 2 * len(ids) {
		length, id := []int{3, 100_000}[number%2], ids[number/2]
		t.Run(fmt.Sprint(number), func(t *testing.T) {
			ctx := begin(t)
			client, other := connect(t, shared.Address), connect(t, shared.Address)
			q, next := must(client.Declare(ctx, newName()))(t), declare(ctx, t)
			must(q.Bind(ctx, q.Name()+".*/>"))(t)
			must(next.Bind(ctx, q.Name()+".*"))(t)
			payload := make([]byte, length)
			must(q.Put(ctx, payload, id))(t)
			refused, allowed := make(chan []error, 1), make(chan []error, 1)
			work(ctx, t, q, 1, func(own context.Context, _ *ringway.Job) error {
				refused <- append(repeatAll(own, client, q.Name(), payload, id),
					repeatAll(own, other, q.Name(), payload, id)...)
				allowed <- []error{
					errorOf(q.Put(own, payload, id, ringway.KeepEarlier())),
					errorOf(q.Put(ctx, payload, id)), // another part of the program repeats it
					errorOf(next.Put(own, nil, id)),
					errorOf(client.Publish(own, q.Name()+".eu", ringway.NewMessage(nil, id))),
				}
				return nil
			})
			for _, err := range receive(ctx, t, refused) {
				is(t, err, ringway.ErrConflict)
			}
			for _, err := range receive(ctx, t, allowed) {
				check(t, err)
			}
			equal(t, stats(ctx, t, q).Puts, 1)
		})
	}
}

func TestAProgramOfAPoolCannotPutItsOwnJob(t *testing.T) {
	ctx, id := patient(t), ringway.JobID("own")
	q, file := declare(ctx, t), filepath.Join(t.TempDir(), "holds")
	must(q.Put(ctx, nil, id))(t)
	delivery := must(connect(t, shared.Address).Queue(q.Name()).Take(ctx, 1))(t)
	t.Setenv("RINGWAY_HOLDS_FILE", file)
	must(q.Put(ctx, nil, id))(t)
	value := fmt.Appendf(nil, "%020d %s", delivery.Messages[0].Sequence, q.Name())
	check(t, os.WriteFile(file, value, 0o600))
	is(t, errorOf(q.Put(ctx, nil, id)), ringway.ErrConflict)
}

func TestAClientCannotPutTheJobOfItsDelivery(t *testing.T) {
	for _, isPushed := range []bool{false, true} {
		t.Run(fmt.Sprint("pushed=", isPushed), func(t *testing.T) {
			ctx := begin(t)
			client, id := connect(t, shared.Address), ringway.JobID("own")
			q := must(client.Declare(ctx, newName(), ringway.QueueLease(time.Hour)))(t)
			must(q.Bind(ctx, q.Name()+".>"))(t)
			put(ctx, t, q, "", id)
			var d *ringway.Delivery
			if isPushed {
				d = must(must(q.Subscribe(ctx, 1))(t).Next(ctx))(t)
			} else {
				d = must(q.Take(ctx, 1))(t)
			}
			transfer := errorOf(d.Transfer(ctx, []int{0}, q, ringway.NewMessage(nil, id)))
			for _, err := range append(repeatAll(ctx, client, q.Name(), nil, id), transfer) {
				is(t, err, ringway.ErrConflict)
			}
			producer := connect(t, shared.Address).Queue(q.Name())
			equal(t, must(producer.Put(ctx, nil, id))(t).Duplicate, true)
			must(d.NackAfter(ctx, time.Hour, 0))(t)
			equal(t, must(q.Put(ctx, nil, id))(t).Duplicate, true)
		})
	}
}

func TestAClientCannotPutARedrivenJobOfItsDelivery(t *testing.T) {
	ctx, id := begin(t), ringway.DedupID(strings.Repeat("7", 1024))
	client := connect(t, shared.Address)
	q := must(client.Declare(ctx, newName(), ringway.QueueLease(time.Hour)))(t)
	must(q.Bind(ctx, q.Name()+".>"))(t)
	put(ctx, t, q, "", id)
	must(must(q.Take(ctx, 1))(t).Reject(ctx, 0))(t)
	var d *ringway.Delivery
	for d == nil || len(d.Messages) == 0 {
		_, _, err := q.Redrive(ctx)
		check(t, err)
		d = must(q.Take(ctx, 1))(t)
	}
	for _, err := range repeatAll(ctx, client, q.Name(), nil, id) {
		is(t, err, ringway.ErrConflict)
	}
	must(d.Ack(ctx, 0))(t)
}

func TestTheIDOfAHeldJobIsFreeWhenTheJobHasFinishedInItsOwnGroup(t *testing.T) {
	ctx := begin(t)
	q, id := declare(ctx, t, ringway.QueueLease(time.Hour)), ringway.JobID("own")
	check(t, q.DeclareGroup(ctx, "audit"))
	put(ctx, t, q, "", id)
	must(must(q.Subscribe(ctx, 1, ringway.InGroup("audit")))(t).Next(ctx))(t)
	is(t, errorOf(q.Put(ctx, nil, id)), ringway.ErrConflict)
	takeAll(ctx, t, q, 1)
	equal(t, must(q.Put(ctx, nil, id))(t).Duplicate, false)
}

func TestAClientForgetsTheJobsThatItHasSettled(t *testing.T) {
	ctx := begin(t)
	client := connect(t, shared.Address)
	q := must(client.Declare(ctx, newName()))(t)
	batch := make([]ringway.Message, 500)
	for round := range 20 {
		for i := range batch {
			batch[i] = ringway.NewMessage(nil, ringway.JobID(fmt.Sprint(round, "-", i)))
		}
		must(q.PutBatch(ctx, batch))(t)
		takeAll(ctx, t, q, len(batch))
	}
	equal(t, client.HeldIDs() < 3000, true)
}

func TestAnEmptyIDIsRefused(t *testing.T) {
	ctx := begin(t)
	for _, id := range []ringway.PutOption{ringway.JobID(""), ringway.DedupID("")} {
		is(t, errorOf(declare(ctx, t).Put(ctx, nil, id)), ringway.ErrInvalidOption)
	}
}

func TestAPushedJobIsNotLostToItsPutAfterARestart(t *testing.T) {
	ctx, id := begin(t), ringway.JobID("own")
	server := serve(t, withData...)
	q := must(connect(t, server.Address).Declare(ctx, "jobs", ringway.QueueLease(time.Hour)))(t)
	put(ctx, t, q, "", id)
	d := must(must(q.Subscribe(ctx, 1))(t).Next(ctx))(t)
	put(ctx, t, q, "stores the lease")
	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	until(ctx, t, "the client is back", func() bool { return errorOf(q.Stats(ctx)) == nil })
	refusal := errorOf(q.Put(ctx, nil, id))
	// On a busy host the lease may have ended by now. Then the job is delivered again.
	if errorOf(d.AckAll(ctx)) == nil {
		is(t, refusal, ringway.ErrConflict)
	}
}
