package ringway_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"ringway"
)

// define returns a new workflow, and the queue that "@" stands for in its definition.
func define(ctx context.Context, t *testing.T, text string) (*ringway.Workflow, *ringway.Queue) {
	client := connect(t, shared.Address)
	steps, w := must(client.Declare(ctx, newName()))(t), client.Workflow(newName())
	must(w.Define(ctx, strings.ReplaceAll(text, "@", steps.Name())))(t)
	return w, steps
}

func TestStepResultReturnsTheResultOrSaysWhyThereIsNone(t *testing.T) {
	ctx := begin(t)
	w, steps := define(ctx, t, `
		first = { queue = "@", choose = true }
		chosen = { queue = "@", after = ["first"] }
		other = { queue = "@", after = ["first"] }
		third = { queue = "@", after = ["chosen", "other"] }
		last = { queue = "@", after = ["third"] }`)
	must(w.Start(ctx, "a", nil))(t)
	for _, result := range []string{"chosen", "two"} {
		must(must(steps.Take(ctx, 1))(t).Finish(ctx, 0, []byte(result), nil))(t)
	}
	d := must(steps.Take(ctx, 1))(t)
	for step, want := range map[string]string{"first": "chosen", "chosen": "two", "other": ""} {
		equal(t, string(must(d.StepResult(ctx, 0, step))(t)), want)
	}
	is(t, errorOf(d.StepResult(ctx, 0, "typo")), ringway.ErrInvalidName)
	is(t, errorOf(d.StepResult(ctx, 0, "last")), ringway.ErrConflict)
	put(ctx, t, steps, "plain")
	plain := must(steps.Take(ctx, 1))(t)
	is(t, errorOf(plain.StepResult(ctx, 0, "first")), ringway.ErrInvalidOption)
}

func TestAnAbandonedCallCancelsItsInstance(t *testing.T) {
	ctx := begin(t)
	w, steps := define(ctx, t, `only = { queue = "@" }`)
	abandon := func(holder *ringway.Queue, option ringway.PutOption) {
		calling, cancel := context.WithCancel(context.Background())
		defer cancel()
		called := inBackground(func() error {
			return errorOf(w.Queue().Call(calling, nil, option))
		})
		until(ctx, t, "it is put", func() bool { return stats(ctx, t, holder).Ready == 1 })
		cancel()
		if err := receive(ctx, t, called); err != context.Canceled {
			must(holder.Purge(ctx))(t) // the receipt had not arrived
		}
		until(ctx, t, "it is gone", func() bool { return stats(ctx, t, holder).Ready == 0 })
	}
	abandon(steps, ringway.Key(""))
	abandon(steps, ringway.Key("by-key"))
	abandon(steps, ringway.JobID("by-id"))

	until(ctx, t, "a call with a deadline has started an instance", func() bool {
		before := stats(ctx, t, steps).Puts
		short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		defer cancel()
		w.Queue().Call(short, nil)
		return stats(ctx, t, steps).Puts > before
	})
	until(ctx, t, "its step is gone", func() bool { return stats(ctx, t, steps).Ready == 0 })

	must(w.Start(ctx, "foreign", nil))(t)
	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	equal(t, errorOf(w.Queue().Call(short, nil, ringway.Key("foreign"))) != nil, true)
	equal(t, must(w.Instance(ctx, "foreign"))(t).State, ringway.InstanceRunning)

	check(t, w.Queue().Pause(ctx, ringway.PauseTakes))
	abandon(w.Queue(), ringway.Key(""))
}
