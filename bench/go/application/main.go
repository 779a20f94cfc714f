// Loads a running server as an application does: goroutines put jobs singly into random queues,
// and pools run them with handlers that do nothing.
//
// It prints the number of jobs, the time until the last outcome was stored, and its own CPU time:
//
//	{"jobs":1200000,"seconds":5.01,"cpu_ns":4800000000}
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"runtime/pprof"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"ringway"
)

var (
	address    = flag.String("address", "127.0.0.1:7311", "the address of the server")
	queueCount = flag.Int("queues", 24, "the number of queues")
	producers  = flag.Int("producers", 1024, "the number of goroutines that put")
	handlers   = flag.Int("handlers", 1024, "the concurrency of all pools together")
	duration   = flag.Duration("duration", 5*time.Second, "how long the producers run")
	tracked    = flag.Bool("tracked", false, "track the jobs, and give them ids and tenants")
	putsOnly   = flag.Bool("puts-only", false, "run no handlers, and count the puts")
	profile    = flag.String("profile", "", "write a CPU profile to this file")
)

const (
	payloadBytesMin, payloadBytesMax = 50, 150
	tenantCount                      = 100
	trackTime                        = 10 * time.Second
	// Without handlers, each queue keeps only this many messages.
	keptMessagesMax = 10_000
	// The run fails if no job is handled for this time while some are missing.
	stallMax = 30 * time.Second
)

type result struct {
	Jobs    int64   `json:"jobs"`
	Seconds float64 `json:"seconds"`
	CPUNS   int64   `json:"cpu_ns"`
}

func main() {
	flag.Parse()
	if flag.NArg() > 0 || *queueCount < 1 || *producers < 1 {
		log.Fatal("give only flags, and at least one queue and one producer")
	}
	if !*putsOnly && *handlers < *queueCount {
		log.Fatal("give at least one handler for each queue")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	client, err := ringway.Connect(ctx, *address)
	if err != nil {
		return err
	}
	defer client.Close()
	if *profile != "" {
		file, err := os.Create(*profile)
		if err != nil {
			return err
		}
		defer file.Close()
		if err := pprof.StartCPUProfile(file); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	var measured result
	queues, err := declare(ctx, client)
	if err == nil {
		measured, err = measure(ctx, queues)
	}
	for _, q := range queues {
		_, failure := q.Delete(context.WithoutCancel(ctx))
		err = errors.Join(err, failure)
	}
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(measured)
}

// declare returns the queues that it has created, also after an error.
func declare(ctx context.Context, client *ringway.Client) (queues []*ringway.Queue, err error) {
	var options []ringway.QueueOption
	if *tracked {
		options = append(options, ringway.QueueTrack(trackTime))
	}
	if *putsOnly {
		options = append(options, ringway.QueueMessagesMax(keptMessagesMax),
			ringway.QueueWhenFull(ringway.FullDropOldest))
	}
	for number := range *queueCount {
		q, err := client.Declare(ctx, fmt.Sprintf("application-%d-%d", os.Getpid(), number),
			options...)
		if err != nil {
			return queues, err
		}
		queues = append(queues, q)
	}
	return queues, nil
}

func measure(ctx context.Context, queues []*ringway.Queue) (result, error) {
	began := time.Now()
	working, drain := context.WithCancel(ctx)
	defer drain()
	var handled atomic.Int64
	var pools []<-chan error
	for number := 0; number < len(queues) && !*putsOnly; number++ {
		concurrency := (*handlers + number) / len(queues)
		pools = append(pools, inBackground(func() error {
			return queues[number].Work(working, concurrency,
				func(context.Context, *ringway.Job) error {
					handled.Add(1)
					return nil
				})
		}))
	}
	put, err := produceAll(ctx, queues)
	if err == nil && !*putsOnly {
		awaitCount(ctx, &handled, put)
	}
	drain() // Work returns when its outcomes are stored
	if err = errors.Join(err, awaitAll(pools)); err != nil {
		return result{}, err
	}
	if !*putsOnly && handled.Load() != put {
		return result{}, fmt.Errorf("%d jobs were put, and %d handled", put, handled.Load())
	}
	var usage syscall.Rusage
	err = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return result{put, time.Since(began).Seconds(), usage.Utime.Nano() + usage.Stime.Nano()}, err
}

// produceAll runs the producers for the duration, and returns the number of their jobs.
func produceAll(ctx context.Context, queues []*ringway.Queue) (int64, error) {
	var stopping atomic.Bool
	defer time.AfterFunc(*duration, func() { stopping.Store(true) }).Stop()
	var put atomic.Int64
	var running []<-chan error
	for range *producers {
		running = append(running, inBackground(func() error {
			count, err := produce(ctx, queues, &stopping)
			stopping.Store(true)
			put.Add(count)
			return err
		}))
	}
	err := awaitAll(running)
	return put.Load(), err
}

func produce(ctx context.Context, queues []*ringway.Queue, stopping *atomic.Bool) (int64, error) {
	bytes := make([]byte, payloadBytesMax)
	for i := range bytes {
		bytes[i] = byte(rand.Uint32())
	}
	count := int64(0)
	for ; !stopping.Load(); count++ {
		q := queues[rand.N(len(queues))]
		payload := bytes[:payloadBytesMin+rand.N(payloadBytesMax-payloadBytesMin+1)]
		var err error
		if *tracked {
			_, err = q.Put(ctx, payload, ringway.JobID(strconv.FormatUint(rand.Uint64(), 16)),
				ringway.Tenant(tenants[rand.N(tenantCount)]))
		} else {
			_, err = q.Put(ctx, payload)
		}
		if err != nil {
			return count, err
		}
	}
	return count, nil
}

var tenants = func() (names [tenantCount]string) {
	for number := range names {
		names[number] = fmt.Sprint("tenant-", number)
	}
	return names
}()

// awaitCount returns when the count has reached its goal, or has stalled.
func awaitCount(ctx context.Context, count *atomic.Int64, goal int64) {
	last, changed := count.Load(), time.Now()
	for last < goal && time.Since(changed) < stallMax && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
		if now := count.Load(); now != last {
			last, changed = now, time.Now()
		}
	}
}

func inBackground(run func() error) <-chan error {
	ended := make(chan error, 1)
	go func() { ended <- run() }()
	return ended
}

// awaitAll returns the first error. The others usually repeat it.
func awaitAll(running []<-chan error) (first error) {
	for _, ended := range running {
		if err := <-ended; first == nil {
			first = err
		}
	}
	return first
}
