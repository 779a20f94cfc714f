package ringway_test

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ringway"
)

// stretch multiplies all times of the cases, so that a busy host cannot change their outcome.
const stretch = 20

// step has the fields of tests/cases/client/README.md. An unknown one fails the test.
type step struct {
	Declare, Put, Publish, Take, Transfer, Subscribe, Group string
	Bind, Browse, Stat, Purge, Delete                       string

	Ack, Nack, Indices         []int
	Extend, Next, Sleep        int
	Unsubscribe, Acknowledged  bool
	Options                    map[string]int
	Headers                    map[string]string
	Payloads                   []string
	Key, ID, Name, Start       string
	Pattern, State, Column     string
	Priority, Max, Credit      int
	DelayMS                    int `json:"delay_ms"`
	TTLMS                      int `json:"ttl_ms"`
	WaitMS                     int `json:"wait_ms"`
	Retry                      any
	ExpectError                string `json:"expect_error"`
	Changed                    *bool
	Duplicates, Stored, Figure *int
	Deliveries, Settled, Stale *int
	Unsettled, Returned        *int
	Messages                   *int
}

func TestTheCommonCases(t *testing.T) {
	t.Parallel()
	files := must(filepath.Glob("../../tests/cases/client/*.json"))(t)
	if len(files) == 0 {
		t.Fatal("the cases are missing")
	}
	for _, file := range files {
		var cases []struct {
			Name  string
			Steps []step
		}
		decoder := json.NewDecoder(strings.NewReader(string(must(os.ReadFile(file))(t))))
		decoder.DisallowUnknownFields()
		check(t, decoder.Decode(&cases))
		for _, it := range cases {
			t.Run(it.Name, func(t *testing.T) {
				r := runner{t: t, ctx: begin(t), prefix: newName()}
				r.client = connect(t, shared.Address)
				for number, step := range it.Steps {
					t.Log("step", number+1)
					var code ringway.Code
					if err := r.run(step); step.ExpectError == "" {
						check(t, err)
					} else if !errors.As(err, &code) || code.Error() != step.ExpectError {
						t.Fatalf("got the error %v, want %s", err, step.ExpectError)
					}
				}
			})
		}
	}
}

type runner struct {
	t            *testing.T
	ctx          context.Context
	client       *ringway.Client
	prefix       string
	last         *ringway.Delivery
	subscription *ringway.Subscription
}

func stretched(ms int) time.Duration { return time.Duration(ms) * stretch * time.Millisecond }

func (r *runner) name(name string) string          { return r.prefix + "." + name }
func (r *runner) queue(name string) *ringway.Queue { return r.client.Queue(r.name(name)) }

// expect compares a number if the step has one, and has no error.
func (r *runner) expect(want *int, got int, err error) error {
	if want != nil && err == nil {
		equal(r.t, got, *want)
	}
	return err
}

func (r *runner) run(s step) error {
	switch {
	case s.Declare != "":
		var options []ringway.QueueOption
		for name, value := range s.Options {
			if strings.HasSuffix(name, "_ms") {
				value *= stretch
			}
			options = append(options, ringway.QueueSetting(name, value))
		}
		return errorOf(r.client.Declare(r.ctx, r.name(s.Declare), options...))
	case s.Put != "":
		receipts, err := r.queue(s.Put).PutBatch(r.ctx, s.messages())
		duplicates := 0
		for _, receipt := range receipts {
			if receipt.Duplicate {
				duplicates++
			}
		}
		return r.expect(s.Duplicates, duplicates, err)
	case s.Publish != "":
		published, err := r.client.Publish(r.ctx, r.name(s.Publish), s.messages()...)
		return r.expect(s.Stored, published.Stored, err)
	case s.Take != "", s.Next != 0:
		return r.take(s)
	case s.Ack != nil, s.Nack != nil, s.Transfer != "":
		settlement, err := r.settle(s)
		return r.expect(s.Stale, settlement.Stale, r.expect(s.Settled, settlement.Settled, err))
	case s.Extend != 0:
		unsettled, err := r.last.Extend(r.ctx, stretched(s.Extend))
		return r.expect(s.Unsettled, unsettled, err)
	case s.Subscribe != "":
		var err error
		r.subscription, err = r.queue(s.Subscribe).Subscribe(r.ctx, s.Credit)
		return err
	case s.Unsubscribe:
		returned, err := r.subscription.Close(r.ctx)
		return r.expect(s.Returned, returned, err)
	case s.Sleep != 0:
		time.Sleep(stretched(s.Sleep))
		return nil
	}
	return r.administer(s)
}

func (r *runner) administer(s step) error {
	switch {
	case s.Group != "":
		options := map[string][]ringway.GroupOption{"latest": {ringway.FromLatest()}}[s.Start]
		return r.queue(s.Group).DeclareGroup(r.ctx, s.Name, options...)
	case s.Bind != "":
		changed, err := r.queue(s.Bind).Bind(r.ctx, r.name(s.Pattern))
		if err == nil && s.Changed != nil {
			equal(r.t, changed, *s.Changed)
		}
		return err
	case s.Browse != "":
		state := map[string]ringway.MessageState{
			"ready": ringway.MessageReady, "leased": ringway.MessageLeased,
			"delayed": ringway.MessageDelayed, "scheduled": ringway.MessageScheduled,
		}[s.State]
		var shown []ringway.Record
		for message, err := range r.queue(s.Browse).Browse(r.ctx, state) {
			if err != nil {
				return err
			}
			shown = append(shown, message.Record)
		}
		equal(r.t, payloads(shown), s.Payloads)
		return nil
	case s.Stat != "":
		stats, err := r.queue(s.Stat).Stats(r.ctx)
		figure, known := map[string]uint64{
			"ready": stats.Ready, "leased": stats.Leased, "delayed": stats.Delayed,
			"blocked": stats.Blocked, "scheduled": stats.Scheduled, "messages": stats.Messages,
		}[s.Column]
		equal(r.t, known, true)
		return r.expect(s.Figure, int(figure), err)
	case s.Purge != "":
		dropped, err := r.queue(s.Purge).Purge(r.ctx)
		return r.expect(s.Messages, int(dropped), err)
	case s.Delete != "":
		dropped, err := r.queue(s.Delete).Delete(r.ctx)
		return r.expect(s.Messages, int(dropped), err)
	}
	return errors.New("the step has no verb")
}

func (r *runner) take(s step) (err error) {
	var d *ringway.Delivery
	if s.Take != "" {
		options := []ringway.TakeOption{ringway.Wait(stretched(s.WaitMS)), ringway.InGroup(s.Group)}
		if s.Acknowledged {
			options = append(options, ringway.Acknowledged())
		}
		if s.Max == 0 {
			s.Max = 100
		}
		d, err = r.queue(s.Take).Take(r.ctx, s.Max, options...)
	} else {
		ctx, cancel := context.WithTimeout(r.ctx, stretched(s.Next))
		defer cancel()
		if d, err = r.subscription.Next(ctx); errors.Is(err, context.DeadlineExceeded) {
			d, err = &ringway.Delivery{}, nil
		}
	}
	if err != nil {
		return err
	}
	if s.Payloads != nil {
		equal(r.t, payloads(d.Messages), s.Payloads)
	}
	for _, m := range d.Messages {
		r.last, err = d, r.expect(s.Deliveries, m.Deliveries, nil)
	}
	return err
}

func (r *runner) settle(s step) (ringway.Settlement, error) {
	switch {
	case s.Ack != nil:
		return r.last.Ack(r.ctx, s.Ack...)
	case s.Transfer != "":
		return r.last.Transfer(r.ctx, s.Indices, r.queue(s.Transfer), s.messages()...)
	case s.Retry == "never":
		return r.last.Reject(r.ctx, s.Nack...)
	case s.Retry != nil:
		return r.last.NackAfter(r.ctx, stretched(int(s.Retry.(float64))), s.Nack...)
	}
	return r.last.Nack(r.ctx, s.Nack...)
}

func (s step) messages() (messages []ringway.Message) {
	options := []ringway.PutOption{
		ringway.Key(s.Key), ringway.Priority(s.Priority),
		ringway.Delay(stretched(s.DelayMS)),
	}
	if s.ID != "" {
		options = append(options, ringway.DedupID(s.ID))
	}
	if s.TTLMS > 0 {
		options = append(options, ringway.TTL(stretched(s.TTLMS)))
	}
	for name, value := range s.Headers {
		options = append(options, ringway.Header(name, value))
	}
	for _, payload := range s.Payloads {
		messages = append(messages, ringway.NewMessage([]byte(payload), options...))
	}
	return messages
}
