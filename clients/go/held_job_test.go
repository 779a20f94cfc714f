package ringway_test

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"ringway"
)

// repeatAll puts the job "own" again in each way, and returns the errors.
func repeatAll(ctx context.Context, client *ringway.Client, name string, payload []byte) []error {
	q, id := client.Queue(name), ringway.JobID("own")
	own := ringway.NewMessage(payload, id)
	errs := []error{
		errorOf(q.Put(ctx, payload, id)),
		errorOf(q.Put(ctx, payload, ringway.Header("ringway-id", "own"))),
		errorOf(q.PutBatch(ctx, []ringway.Message{{}, own})),
		errorOf(q.PutFrom(ctx, bytes.NewReader(payload), int64(len(payload)), id)),
	}
	if len(payload) < 1000 {
		errs = append(errs, errorOf(client.Publish(ctx, name+".eu/new.paid", own)))
	}
	return errs
}

func TestAHandlerCannotPutItsOwnJob(t *testing.T) {
	for _, length := range []int{3, 100_000} {
		t.Run(fmt.Sprint(length), func(t *testing.T) {
			ctx := begin(t)
			client, other := connect(t, shared.Address), connect(t, shared.Address)
			q, next := must(client.Declare(ctx, newName()))(t), declare(ctx, t)
			must(q.Bind(ctx, q.Name()+".*/>"))(t)
			must(next.Bind(ctx, q.Name()+".*"))(t)
			payload, id := make([]byte, length), ringway.JobID("own")
			must(q.Put(ctx, payload, id))(t)
			refused, allowed := make(chan []error, 1), make(chan []error, 1)
			work(ctx, t, q, 1, func(own context.Context, _ *ringway.Job) error {
				refused <- append(repeatAll(own, client, q.Name(), payload),
					repeatAll(own, other, q.Name(), payload)...)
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
			for _, err := range append(repeatAll(ctx, client, q.Name(), nil), transfer) {
				is(t, err, ringway.ErrConflict)
			}
			producer := connect(t, shared.Address).Queue(q.Name())
			equal(t, must(producer.Put(ctx, nil, id))(t).Duplicate, true)
			must(d.NackAfter(ctx, time.Hour, 0))(t)
			equal(t, must(q.Put(ctx, nil, id))(t).Duplicate, true)
		})
	}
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

func TestAUserWhoCannotListBindingsKnowsItsOwn(t *testing.T) {
	ctx := begin(t)
	folder := t.TempDir()
	users := filepath.Join(folder, "users.toml")
	token := ringway.WithToken(command(t, folder, "token", "create", "shop", "--users", users,
		"--administer", "*", "--put", "*", "--take", "*"))
	client := connect(t, serve(t, "--users", users).Address, token)
	q := must(client.Declare(ctx, "jobs", ringway.QueueLease(time.Hour)))(t)
	must(q.Bind(ctx, "jobs.>"))(t)
	put(ctx, t, q, "", ringway.JobID("own"))
	must(q.Take(ctx, 1))(t)
	for _, err := range repeatAll(ctx, client, "jobs", nil) {
		is(t, err, ringway.ErrConflict)
	}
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
