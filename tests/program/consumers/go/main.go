// Goroutines that share a client empty the queue, and print the number of each message.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	"ringway"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func consume(ctx context.Context, queue *ringway.Queue, most int) {
	for {
		taken := must(queue.Take(ctx, most, ringway.Wait(200*time.Millisecond)))
		if len(taken.Messages) == 0 {
			return
		}
		for _, message := range taken.Messages {
			number := must(strconv.Atoi(string(message.Payload[:8])))
			if !bytes.Equal(message.Payload, bytes.Repeat(message.Payload[:8], 25+number%201)) {
				fmt.Println(number, "has changed")
			}
			fmt.Println(number)
		}
		must(taken.AckAll(ctx))
	}
}

func main() {
	ctx := context.Background()
	client := must(ringway.Connect(ctx, os.Args[1]))
	defer client.Close()
	queue := must(client.Open(ctx, "backlog"))
	var all sync.WaitGroup
	for range must(strconv.Atoi(os.Args[2])) {
		all.Add(1)
		go func() {
			defer all.Done()
			consume(ctx, queue, must(strconv.Atoi(os.Args[3])))
		}()
	}
	all.Wait()
}
