package ringway_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"ringway"
)

// address is that of a running server, such as "127.0.0.1:7311".
func address() string { return os.Getenv("RINGWAY_ADDRESS") }

func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	client, err := ringway.Connect(ctx, address())
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	jobs, err := client.Declare(ctx, "greetings")
	if err != nil {
		log.Fatal(err)
	}
	if _, err := jobs.Put(ctx, []byte("hello")); err != nil {
		log.Fatal(err)
	}
	err = jobs.Work(ctx, 16, func(ctx context.Context, job *ringway.Job) error {
		fmt.Println(string(job.Payload))
		stop() // a program would stop at a signal, with signal.NotifyContext
		return nil
	})
	if err != nil {
		log.Print(err)
	}
	// Output: hello
}

func ExampleQueue_Take() {
	ctx := context.Background()
	client, err := ringway.Connect(ctx, address())
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	orders, err := client.Declare(ctx, "orders", ringway.QueueLease(time.Minute))
	if err != nil {
		log.Fatal(err)
	}

	_, err = orders.PutBatch(ctx, []ringway.Message{
		{Payload: []byte("tea")},
		ringway.NewMessage([]byte("coffee"), ringway.Header("table", "7")),
	})
	if err != nil {
		log.Fatal(err)
	}
	delivery, err := orders.Take(ctx, 100)
	if err != nil {
		log.Fatal(err)
	}
	for _, message := range delivery.Messages {
		fmt.Printf("%s %q\n", message.Payload, message.Header("table"))
	}
	if _, err := delivery.AckAll(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// tea ""
	// coffee "7"
}

func ExampleQueue_Call() {
	ctx, stop := context.WithTimeout(context.Background(), 2*time.Minute)
	defer stop()
	client, err := ringway.Connect(ctx, address())
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	prices, err := client.Declare(ctx, "prices")
	if err != nil {
		log.Fatal(err)
	}

	go prices.Work(ctx, 4, func(ctx context.Context, job *ringway.Job) error {
		if string(job.Payload) != "tea" {
			return ringway.Reject(errors.New("no such article"))
		}
		job.SetResult([]byte("2.50"))
		return nil
	})
	for _, article := range []string{"tea", "gold"} {
		price, err := prices.Call(ctx, []byte(article))
		var failed *ringway.JobFailedError
		if errors.As(err, &failed) {
			fmt.Println(article, failed.Reason)
		} else if err == nil {
			fmt.Println(article, string(price))
		}
	}
	// Output:
	// tea 2.50
	// gold no such article
}

func ExampleQueue_CancelJob() {
	ctx := context.Background()
	client, err := ringway.Connect(ctx, address())
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	mails, err := client.Declare(ctx, "mails", ringway.QueueTrack(24*time.Hour))
	if err != nil {
		log.Fatal(err)
	}

	_, err = mails.Put(ctx, []byte("ann"), ringway.JobID("reminder-7"), ringway.Delay(time.Hour))
	if err != nil {
		log.Fatal(err)
	}
	job, err := mails.CancelJob(ctx, "reminder-7")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(job.State)
	_, err = mails.Job(ctx, "reminder-8")
	fmt.Println(errors.Is(err, ringway.ErrNoSuchJob))
	// Output:
	// cancelled
	// true
}

func ExampleWorkflow() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	client, err := ringway.Connect(ctx, address())
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	printing, err := client.Declare(ctx, "printing")
	if err != nil {
		log.Fatal(err)
	}
	go printing.Work(ctx, 1, func(ctx context.Context, job *ringway.Job) error {
		approval, err := job.StepResult(ctx, "approve")
		job.SetResult([]byte(strings.ToUpper(string(job.Payload)) + ", " + string(approval)))
		return err
	})
	poster := client.Workflow("poster")
	_, err = poster.Define(ctx, `
		approve = { signal = true }
		print = { queue = "printing", after = ["approve"] }`)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := poster.Start(ctx, "4711", []byte("sale")); err != nil {
		log.Fatal(err)
	}
	if err := poster.Signal(ctx, "4711", "approve", []byte("approved")); err != nil {
		log.Fatal(err)
	}
	instance, err := poster.Wait(ctx, "4711")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(instance.State, string(instance.Result))
	// Output: done SALE, approved
}
