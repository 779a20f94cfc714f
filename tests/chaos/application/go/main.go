// The program of the pools in Go. It does the same work as tasks.py and controlled.py, and has the
// flags of `ringway work` that the other pools get.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"ringway"
)

const longBytes = 150_000

var caseName = regexp.MustCompile(`[a-z]+-\d+`)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	queue, address := flag.String("queue", "", "its name"), flag.String("address", "", "the server")
	tokenFile := flag.String("token-file", "", "the file with the token")
	attemptsMax := flag.Int("deliveries-max", 0, "the limit of attempts")
	drain := flag.Duration("drain", time.Minute, "the time for running jobs after SIGTERM")
	workers := flag.Int("n", 1, "the number of workers")
	flag.Parse()
	token, err := os.ReadFile(*tokenFile)
	check(err)
	client, err := ringway.New(*address, ringway.WithToken(strings.TrimSpace(string(token))))
	check(err)
	defer client.Close()
	handler := handleStep
	if strings.HasSuffix(*queue, "/limited") {
		handler = handleTask
	}
	check(client.Queue(*queue).Work(ctx, *workers, handler,
		ringway.WorkAttemptsMax(*attemptsMax), ringway.DrainTimeout(*drain)))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// handleStep does a step of a workflow or a call.
func handleStep(ctx context.Context, job *ringway.Job) error {
	it := work{Case: caseName.FindString(string(job.Payload)), Step: job.Header("step"), Attempt: 1}
	if it.Step == "" {
		parts := strings.Split(job.Header("ringway-correlation"), "/")
		parts = parts[len(parts)-3:]
		it.Step, it.Attempt, it.Task = parts[0], number(parts[1]), number(parts[2])
	}
	return run(job, it, func() error {
		time.Sleep(time.Duration(job.Sequence*37%200) * time.Millisecond)
		return doStep(ctx, job, it)
	})
}

func number(text string) int {
	value, err := strconv.Atoi(text)
	check(err)
	return value
}

func doStep(ctx context.Context, job *ringway.Job, it work) error {
	text := string(job.Payload)
	result := it.Step + "(" + text + ")"
	switch {
	case it.Step == "rejected":
		return ringway.Reject(failure(it))
	case it.Step == "broken":
		panic(failure(it))
	case it.Step == "flaky" && it.Attempt == 1, it.Step == "stumbling" && job.Deliveries == 1:
		return failure(it)
	case it.Step == "split":
		result = fmt.Sprintf(`["%[1]s a", "%[1]s b", "%[1]s c"]`, text)
	case it.Step == "gated":
		check(os.WriteFile(mark(it.Case, "begun"), nil, 0o600))
		for exists(ledger) && !exists(mark(it.Case, "open")) {
			time.Sleep(20 * time.Millisecond)
		}
	case it.Step == "counted":
		count(it.Case, job)
	case it.Step == "stream":
		for _, part := range []byte("0123") {
			if err := job.Progress(ctx, []byte{part}); err != nil {
				log.Print(err)
			}
			time.Sleep(100 * time.Millisecond)
		}
	case it.Step == "ship":
		time.Sleep(500 * time.Millisecond)
	case it.Step == "long":
		if err := job.Progress(ctx, []byte("half of it")); err != nil {
			log.Print(err)
		}
		result += strings.Repeat(".", longBytes-len(result))
	}
	job.SetResult([]byte(result))
	return nil
}

// counts is the cache of the sessions' counts.
var counts sync.Map

// count adds one to the count of a job's session, which is the length of a file.
func count(name string, job *ringway.Job) {
	session := job.Header("ringway-session")
	file, err := os.OpenFile(mark(session, "count"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	check(err)
	_, err = file.WriteString(".")
	check(err)
	length, err := file.Seek(0, io.SeekCurrent)
	check(errors.Join(err, file.Close()))
	known, isCached := counts.Swap(session, length)
	if !job.ContinuesSession() {
		known = length - 1
	} else if !isCached {
		known = -1
	}
	note("counted", fields{"case": name, "session": session, "known": known, "stored": length - 1})
}

// handleTask does a task that a caller in Python has put.
func handleTask(ctx context.Context, job *ringway.Job) error {
	var call struct {
		Task string
		Args []any
	}
	check(json.Unmarshal(job.Payload, &call))
	if call.Task == "tick" {
		note("ticked", fields{"id": job.ID(), "sequence": job.Sequence})
		return nil
	}
	if call.Task == "mourn" {
		failed, err := job.FailedJob()
		check(err)
		note("mourned", fields{"case": failed.ID})
		return nil
	}
	if call.Task == "novel" && os.Getenv("CHAOS_VERSION") == "1" {
		return ringway.Refuse(fmt.Errorf("there is no task %q", call.Task))
	}
	it := work{Case: call.Args[0].(string), Step: call.Args[1].(string), Attempt: 1}
	if exists(mark(it.Case, "open")) {
		it.Attempt = 2
	}
	return run(job, it, func() error {
		select {
		case <-time.After(time.Duration(call.Args[2].(float64) * float64(time.Second))):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if it.Step == "doomed" || it.Step == "replayed" && it.Attempt == 1 {
			return ringway.Reject(failure(it))
		}
		job.SetResult(fmt.Appendf(nil, `{"text": "%s(%s)"}`, it.Step, job.ID()))
		return nil
	})
}

// failure is an error with a traceback, which each dead letter must have.
type failure work

func (f failure) Error() string { return fmt.Sprintf("%s fails for %s.", f.Step, f.Case) }

func (f failure) Format(to fmt.State, _ rune) {
	if fmt.Fprint(to, f.Error()); to.Flag('+') {
		fmt.Fprintf(to, "\nin attempt %d", f.Attempt)
	}
}
