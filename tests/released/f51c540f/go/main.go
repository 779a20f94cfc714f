// A program with the Go client of commit f51c540f. RINGWAY_ADDRESS names its server.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"ringway"
)

func must[T any](value T, err error) T {
	expect(err, nil)
	return value
}

func expect[T comparable](got, wanted T) {
	if got != wanted {
		panic(fmt.Sprintf("got %v instead of %v", got, wanted))
	}
}

func queues(ctx context.Context, client *ringway.Client) {
	mails := must(client.Declare(ctx, "mails", ringway.QueueMessagesMax(2)))
	must(mails.PutBatch(ctx, []ringway.Message{
		{Payload: []byte("bob")},
		ringway.NewMessage([]byte("eve"), ringway.Priority(7), ringway.Header("language", "de")),
	}))
	_, err := mails.Put(ctx, []byte("ann"))
	expect(errors.Is(err, ringway.ErrQueueFull), true)
	delivery := must(mails.Take(ctx, 10))
	expect(delivery.Messages[0].Header("language"), "de")
	must(delivery.Ack(ctx, 0))
	must(delivery.Reject(ctx, 1))
	moved, _, err := mails.Redrive(ctx)
	expect(must(moved, err), 1)
	expect(string(must(mails.Take(ctx, 1, ringway.Acknowledged())).Messages[0].Payload), "bob")
}

func jobs(ctx context.Context, client *ringway.Client) {
	jobs := must(client.Declare(ctx, "jobs", ringway.QueueTrack(time.Hour)))
	working, stop := context.WithCancel(ctx)
	ended := make(chan error)
	go func() {
		ended <- jobs.Work(working, 4, func(_ context.Context, job *ringway.Job) error {
			if string(job.Payload) == "bad" {
				return ringway.Reject(errors.New("no such customer"))
			}
			job.SetResult(append([]byte("did "), job.Payload...))
			return nil
		})
	}()
	expect(string(must(jobs.Call(ctx, []byte("cat")))), "did cat")
	_, err := jobs.Call(ctx, []byte("bad"))
	var failed *ringway.JobFailedError
	expect(errors.As(err, &failed), true)
	must(jobs.Put(ctx, []byte("7"), ringway.JobID("order-7"), ringway.Tenant("shop-3")))
	expect(must(jobs.WaitJob(ctx, "order-7")).State, "done")
	must(jobs.SetSchedule(ctx, ringway.Schedule{Name: "leap", Cron: "0 3 29 2 *"}))

	order := client.Workflow("order")
	must(order.Define(ctx, "[approve]\nsignal = true\n[ship]\nqueue = 'jobs'\nafter = ['approve']"))
	must(order.Start(ctx, "4711", []byte("books")))
	expect(order.Signal(ctx, "4711", "approve", []byte("yes")), nil)
	expect(must(order.Wait(ctx, "4711")).State, "done")
	stop()
	expect(<-ended, nil)
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	client := must(ringway.Connect(ctx, os.Getenv("RINGWAY_ADDRESS")))
	defer client.Close()
	queues(ctx, client)
	jobs(ctx, client)
}
