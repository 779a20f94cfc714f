package ringway

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"time"

	"ringway/internal/wire"
)

// Stats has the figures of a queue, summed over its groups and parts. docs/protocol-reference.md
// explains each.
type Stats struct {
	// Messages in each state now. Messages counts all that some group is not done with.
	Ready, Leased, Delayed, Blocked, Scheduled, Messages uint64
	// Messages since the queue was created.
	Puts, Takes, Acks, Nacks, Redeliveries, DeadLettered uint64
	Dropped, Refused, Expired, Duplicates                uint64
	// Requests and consumers now.
	WaitingTakes, HeldPuts, Subscriptions, Groups uint64
	// Bytes counts the records that are not done.
	Bytes uint64
	// OldestAge is the age of the oldest message that is not done.
	OldestAge time.Duration
	Paused    Paused
	Level     Level
	// Limited is true if limits hold back all ready messages.
	Limited bool
}

// Stats returns the figures of the queue.
func (q *Queue) Stats(ctx context.Context) (Stats, error) {
	return parseStats(q.do(ctx, request{kind: wire.Stat}))
}

func parseStats(body []byte, err error) (Stats, error) {
	if err != nil {
		return Stats{}, err
	}
	var column [35]uint64
	r := wire.NewReader(body)
	r.Bytes(8)
	for i := range column {
		column[i] = r.U64()
	}
	return Stats{
		Ready: column[0], Leased: column[1], Bytes: column[3], Puts: column[4], Takes: column[5],
		Acks: column[6], Nacks: column[7], Redeliveries: column[9], DeadLettered: column[10],
		Dropped: column[11], Refused: column[12], WaitingTakes: column[14], Delayed: column[15],
		Blocked: column[16], Scheduled: column[17], Groups: column[18], Subscriptions: column[19],
		Expired: column[20], Duplicates: column[22], HeldPuts: column[23],
		OldestAge: time.Duration(column[28]) * time.Millisecond, Paused: Paused(column[31]),
		Messages: column[32], Level: Level(column[33]), Limited: column[34] != 0,
	}, r.Err()
}

// Paused says which requests a queue does not serve.
type Paused uint8

// The arguments of [Queue.Pause].
const (
	PausePuts  Paused = 1 // puts are refused with [ErrPaused]
	PauseTakes Paused = 2 // consumers get no messages
	PauseBoth         = PausePuts | PauseTakes
)

// Pause stops puts, takes or both. What was paused before stays paused.
func (q *Queue) Pause(ctx context.Context, what Paused) error {
	if what == PausePuts || what == PauseTakes {
		before, err := q.Stats(ctx)
		if err != nil {
			return err
		}
		what |= before.Paused
	}
	_, err := q.do(ctx, request{kind: wire.Pause, tail: wire.Body{uint8(what)}.Zeros(7)})
	return err
}

// Resume ends a pause.
func (q *Queue) Resume(ctx context.Context) error { return q.Pause(ctx, 0) }

// Purge drops all ready and blocked messages, and returns their number.
func (q *Queue) Purge(ctx context.Context) (uint64, error) {
	return parseNumber(q.do(ctx, request{kind: wire.Purge, once: true}))
}

// Delete deletes the queue, and returns the number of messages that it had.
func (q *Queue) Delete(ctx context.Context) (uint64, error) {
	dropped, err := parseNumber(q.do(ctx, request{kind: wire.Delete, once: true}))
	if mayBeRemoved(err) {
		q.remember(func(r *recipe) { *r = recipe{} })
	}
	return dropped, err
}

// Remove removes the messages with these sequences unless they are leased, and returns how many
// it has removed. This also cancels scheduled messages.
func (q *Queue) Remove(ctx context.Context, sequences ...uint64) (removed int, err error) {
	for page := range slices.Chunk(sequences, pageEntriesMax) {
		fields := wire.Body{}.U32(uint32(len(page))).U32(0)
		for _, sequence := range page {
			fields = fields.U64(sequence)
		}
		counts, err := parseNumber(q.do(ctx, request{kind: wire.Remove, tail: fields}))
		if removed += int(uint32(counts)); err != nil {
			return removed, err
		}
	}
	return removed, nil
}

// Redrive returns the dead letters of the queue to it. It returns how many have moved, and how many
// stay because the queue has refused them. If any stay, the error is [ErrMoveRefused]. The server
// continues if the context ends.
func (q *Queue) Redrive(ctx context.Context) (moved, refused uint64, err error) {
	move := object{"id": randomName(), "dead_letters": true, "redrive": true}
	move["wait_ms"] = millis(sleepMax)
	for {
		var answer struct {
			Moved, Refused uint64
			State          string
		}
		err := q.doJSON(ctx, request{kind: wire.Control, class: classSleep}, "move", move, &answer)
		if err == nil && answer.State != "running" && answer.State != "completed" {
			err = fmt.Errorf("ringway: the redrive has ended in the state %q", answer.State)
		}
		if err == nil && answer.State == "completed" && answer.Refused > 0 {
			err = fmt.Errorf("%w: %d have moved, and %d have not: see whether the queue is full "+
				"or paused, or has their ids", ErrMoveRefused, answer.Moved, answer.Refused)
		}
		if err != nil || answer.State == "completed" {
			return answer.Moved, answer.Refused, err
		}
	}
}

func randomName() string { return fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64()) }

// MessageState selects messages for [Queue.Browse].
type MessageState uint8

// The states of a message.
const (
	MessageReady     MessageState = 1 + iota // a take would get it now
	MessageLeased                            // a consumer has it
	MessageScheduled                         // it was put for later
	MessageBlocked                           // it waits for another message with its key
	MessageDelayed                           // it was given back with a delay
)

// Browsed is a message that [Queue.Browse] shows. Its payload is empty if it has over 64 KiB.
type Browsed struct {
	Record
	PutAt time.Time
	// DueAt is the end of its lease or delay, if it has one.
	DueAt time.Time
}

// Browse shows the messages in a state without taking them. Of the options, only [InGroup] applies.
// An error ends the sequence.
func (q *Queue) Browse(
	ctx context.Context, state MessageState, options ...TakeOption,
) iter.Seq2[Browsed, error] {
	group := newTakeSettings(options).group
	return paged(func(cursor uint64) ([]Browsed, uint64, error) {
		body, err := inGroup(ctx, q, group, func(found *foundQueue, group uint32) ([]byte, error) {
			fields := wire.NewBody(found.id).U32(group).U32(uint32(state)).U64(cursor)
			return q.client.do(ctx, &request{
				kind: wire.Browse, body: fields.U32(pageEntriesMax).U32(0),
				partition: wire.PartitionOf(found.id),
			})
		})
		if err != nil {
			return nil, 0, err
		}
		return parseBrowsed(body)
	})
}

func parseBrowsed(body []byte) ([]Browsed, uint64, error) {
	r := wire.NewReader(body)
	next, count, _ := r.U64(), r.U32(), r.U32()
	page := make([]Browsed, r.Count(count, 32+wire.RecordHeaderBytes))
	for i := range page {
		it := &page[i]
		it.Sequence, it.PutAt, it.DueAt = r.U64(), timeOf(int64(r.U64())), timeOf(int64(r.U64()))
		it.Deliveries, _ = int(r.U32()), r.U32()
		it.more = &recordDetails{}
		it.more.attributes, it.Payload = r.Record()
		it.asSent()
	}
	return page, next, r.Err()
}

// paged yields the items of pages. The zero cursor asks for the first page, and follows the last.
func paged[T any, C comparable](fetch func(cursor C) ([]T, C, error)) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var none C
		for cursor := none; ; {
			page, next, err := fetch(cursor)
			if err != nil {
				yield(*new(T), err)
				return
			}
			for _, item := range page {
				if !yield(item, nil) {
					return
				}
			}
			if cursor = next; cursor == none {
				return
			}
		}
	}
}
