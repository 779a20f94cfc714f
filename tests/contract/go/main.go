// The Go peer of the contract: see ../README.md.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"ringway"
)

type step struct {
	Queue, Put, Task, Key, Call, Session     string
	Flood                                    string
	Moves                                    bool
	Args                                     []json.RawMessage
	Priority, Attempts, Concurrency, Version int
	TimeoutMS                                time.Duration `json:"timeout_ms"`
	DrainMS                                  time.Duration `json:"drain_ms"`
	OnFailure                                string        `json:"on_failure"`
	DeliveriesMax                            int           `json:"deliveries_max"`
}

type call struct {
	Task string            `json:"task"`
	Args []json.RawMessage `json:"args"`
}

func main() {
	var s step
	if err := errors.Join(json.Unmarshal([]byte(os.Args[1]), &s), s.run()); err != nil {
		log.Fatal(err)
	}
}

func (s *step) run() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	client, err := ringway.Connect(ctx, os.Getenv("RINGWAY_ADDRESS"))
	if err != nil {
		return err
	}
	defer client.Close()
	var options []ringway.QueueOption
	if s.DeliveriesMax > 0 {
		options = append(options, ringway.QueueDeliveriesMax(s.DeliveriesMax))
	}
	q, err := client.Declare(ctx, s.Queue, options...)
	if err == nil && s.DeliveriesMax > 0 {
		err = errors.Join(note("declared", s.Put), do(ctx, "wait"))
	}
	if err != nil {
		return err
	}
	if s.Flood != "" {
		ends := make(chan error)
		for range 4 {
			go func() { ends <- s.flood(ctx, q) }()
		}
		return errors.Join(<-ends, <-ends, <-ends, <-ends)
	}
	if s.Put == "" && s.Call == "" {
		options := []ringway.WorkOption{ringway.DrainTimeout(s.DrainMS * time.Millisecond)}
		if s.Moves {
			options = append(options, ringway.WorkMoveSessions())
		}
		return q.Work(ctx, s.Concurrency, s.handle, options...)
	}
	payload, err := json.Marshal(call{s.Task, s.Args})
	if err != nil {
		return err
	}
	if s.Call != "" {
		line := s.Call
		_, err := q.CallWithParts(ctx, payload, func(part ringway.Part) {
			line += fmt.Sprintf(" %d:%s", part.Attempt, part.Payload)
		}, ringway.Session(s.Session), ringway.AttemptsMax(s.Attempts))
		if err != nil {
			return note("answers", fmt.Sprintf("%s %q", line, err))
		}
		return note("answers", line+" done")
	}
	put := func() error {
		_, err := q.Put(ctx, payload, ringway.JobID(s.Put), ringway.Task(s.Task), ringway.Key(s.Key),
			ringway.Priority(s.Priority), ringway.AttemptsMax(s.Attempts),
			ringway.Timeout(s.TimeoutMS*time.Millisecond), ringway.OnFailure(s.OnFailure))
		return err
	}
	// A producer that has just thawed may send before it sees that its server was killed.
	if err = put(); s.DeliveriesMax > 0 && errors.Is(err, ringway.ErrOutcomeUnknown) {
		return put()
	}
	return err
}

func (s *step) flood(ctx context.Context, q *ringway.Queue) error {
	for ; ; time.Sleep(10 * time.Millisecond) {
		if _, err := os.Stat("open"); err == nil {
			return nil
		}
		began := time.Now()
		if _, err := q.Put(ctx, []byte(s.Flood)); err != nil {
			return err
		}
		if err := note("puts", fmt.Sprint(s.Flood, " ", time.Since(began).Milliseconds())); err != nil {
			return err
		}
	}
}

func (s *step) handle(ctx context.Context, job *ringway.Job) error {
	var c call
	if err := json.Unmarshal(job.Payload, &c); err != nil {
		return ringway.Reject(err)
	}
	switch task := job.Task(); {
	case task == "echo":
		job.SetResult(c.Args[0])
	case task == "new" && s.Version == 2:
	case task == "alarm":
		failed, err := job.FailedJob()
		return errors.Join(err, note("alarms", fmt.Sprintf("%s %q", failed.ID, failed.Error)))
	case task == "run":
		var id, does string
		err := errors.Join(json.Unmarshal(c.Args[0], &id), json.Unmarshal(c.Args[1], &does))
		if job.ContinuesSession() {
			id += "+"
		}
		if err = errors.Join(err, note("runs", id)); err == nil && does == "stream" {
			return stream(ctx, job)
		}
		return errors.Join(err, do(ctx, does))
	default:
		return ringway.Refuse(fmt.Errorf("no task %s", task))
	}
	return nil
}

func stream(ctx context.Context, job *ringway.Job) error {
	err := job.Progress(ctx, []byte("one"))
	if job.Deliveries == 1 {
		return errors.Join(err, errors.New("it has failed"))
	}
	return errors.Join(err, job.Progress(ctx, []byte("two")))
}

func do(ctx context.Context, does string) error {
	switch does {
	case "fail":
		return errors.New("it has failed")
	case "reject":
		return ringway.Reject(errors.New("it was rejected"))
	case "crash":
		time.Sleep(300 * time.Millisecond)
		os.Exit(1)
	case "outlast":
		time.Sleep(time.Second)
	case "wait", "obey":
		for _, err := os.Stat("open"); err != nil; _, err = os.Stat("open") {
			if does == "obey" && ctx.Err() != nil {
				return ctx.Err()
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
	return nil
}

func note(name, line string) error {
	file, err := os.OpenFile(name, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = file.WriteString(line + "\n")
	return errors.Join(err, file.Close())
}
