package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"
	"ringway"
)

const (
	producers       = 256
	batchMessages   = 256
	batchesInFlight = 8
	payloadBytes    = 100
)

var payload = make([]byte, payloadBytes)

// measure repeats a step in many goroutines. A step returns how many messages it has handled.
func measure(goroutines int, step func() int) (perSecond float64) {
	var messages atomic.Int64
	var ending atomic.Bool
	var group sync.WaitGroup
	for range goroutines {
		group.Add(1)
		go func() {
			defer group.Done()
			for !ending.Load() {
				messages.Add(int64(step()))
			}
		}()
	}
	time.Sleep(*warmup)
	before, began := messages.Load(), time.Now()
	time.Sleep(*duration)
	perSecond = float64(messages.Load()-before) / time.Since(began).Seconds()
	ending.Store(true)
	group.Wait()
	return perSecond
}

// withQueue measures on a new queue, with a context that can end, as those of programs do.
func withQueue(
	address string, goroutines int, step func(context.Context, *ringway.Queue) int,
) float64 {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	client := must(ringway.Connect(ctx, address))
	defer client.Close()
	queue := must(client.Declare(ctx, "bench"))
	perSecond := measure(goroutines, func() int { return step(ctx, queue) })
	must(queue.Delete(ctx))
	return perSecond
}

func singlePuts(address string) float64 {
	return withQueue(address, producers, func(ctx context.Context, queue *ringway.Queue) int {
		must(queue.Put(ctx, payload))
		return 1
	})
}

// pushes has a pool with a connection for each goroutine.
func pushes(address string) float64 {
	dial := func() (redis.Conn, error) { return redis.Dial("tcp", address) }
	pool := &redis.Pool{MaxIdle: producers, Dial: dial}
	defer pool.Close()
	do := func(command string, arguments ...any) int {
		conn := pool.Get()
		defer conn.Close()
		must(conn.Do(command, arguments...))
		return 1
	}
	defer do("DEL", "bench")
	return measure(producers, func() int { return do("LPUSH", "bench", payload) })
}

func batches(address string, recycles bool) float64 {
	batch := make([]ringway.Message, batchMessages)
	for i := range batch {
		batch[i].Payload = payload
	}
	return withQueue(address, batchesInFlight, func(ctx context.Context, queue *ringway.Queue) int {
		must(queue.PutBatch(ctx, batch))
		delivery := must(queue.Take(ctx, batchMessages, ringway.Wait(0)))
		if recycles {
			defer delivery.Recycle()
		}
		return must(delivery.AckAll(ctx)).Settled
	})
}

// inRust has the same load as batches. Its program is built beside the server.
func inRust(address string) (perSecond float64) {
	program := filepath.Join(filepath.Dir(os.Getenv("RINGWAY")), "ringway-batches")
	load := exec.Command(program, "--address", address, "--tasks", fmt.Sprint(batchesInFlight),
		"--size", fmt.Sprint(payloadBytes), "--batch", fmt.Sprint(batchMessages),
		"--warmup", fmt.Sprint(warmup.Milliseconds(), "ms"),
		"--duration", fmt.Sprint(duration.Milliseconds(), "ms"))
	load.Stderr = os.Stderr
	must(fmt.Sscan(string(must(load.Output())), &perSecond))
	return perSecond
}
