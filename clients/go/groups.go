package ringway

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"ringway/internal/wire"
)

const (
	groupCreate = 1
	groupDelete = 3
)

// GroupOption is an option of [Queue.DeclareGroup].
type GroupOption func(*groupSettings)

type groupSettings struct {
	start, flags uint8
	value        uint64
}

// FromLatest starts a group with the next message that is put, instead of the earliest stored one.
func FromLatest() GroupOption { return func(s *groupSettings) { s.start, s.value = 1, 0 } }

// FromSequence starts a group at the message with this sequence.
func FromSequence(sequence uint64) GroupOption {
	return func(s *groupSettings) { s.start, s.value = 2, sequence }
}

// FromTime starts a group at the first message that was put at this time or later.
func FromTime(at time.Time) GroupOption {
	return func(s *groupSettings) { s.start, s.value = 3, uint64(max(at.UnixMilli(), 0)) }
}

// SingleActive lets a group serve one connection at a time.
func SingleActive() GroupOption { return func(s *groupSettings) { s.flags |= 2 } }

// DeclareGroup creates a group of consumers, or finds it. Each group gets every message.
func (q *Queue) DeclareGroup(ctx context.Context, name string, options ...GroupOption) error {
	var settings groupSettings
	for _, option := range options {
		option(&settings)
	}
	if err := checkName(name); err != nil {
		return err
	}
	fields := settings.fields(groupCreate, name)
	// A repeat finds the group that the first request has created.
	_, err := q.do(ctx, request{kind: wire.Group, tail: fields})
	if err == nil {
		// All messages of a restored queue are later than the start of the group.
		fields := groupSettings{flags: settings.flags}.fields(groupCreate, name)
		q.keep(extra{extraGroup, name}, fields, true)
		q.keep(extra{extraDeletedGroup, name}, nil, false)
	}
	return err
}

// DeleteGroup deletes a group, and the messages that only this group needed.
func (q *Queue) DeleteGroup(ctx context.Context, name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	fields := groupSettings{}.fields(groupDelete, name)
	_, err := q.do(ctx, request{kind: wire.Group, tail: fields, once: true})
	if mayBeRemoved(err) {
		q.keep(extra{extraGroup, name}, nil, false)
		// A restored queue begins with this group, which would keep all of its messages.
		q.keep(extra{extraDeletedGroup, name}, fields, name == "default")
	}
	return err
}

func (s groupSettings) fields(operation uint8, name string) []byte {
	return wire.Body{operation, s.start, s.flags, uint8(len(name))}.U32(0).U64(s.value).Text(name)
}

// inGroup is like [with], and also finds the number of a group. The empty name has the number 0.
func inGroup[T any](
	ctx context.Context, q *Queue, name string, run func(*foundQueue, uint32) (T, error),
) (T, error) {
	return with(ctx, q, func(found *foundQueue) (result T, err error) {
		if name == "" {
			return run(found, 0)
		}
		if number, known := found.groups.Load(name); known {
			if result, err = run(found, number.(uint32)); !refusedWith(err, ErrNoSuchGroup) {
				return result, err
			}
			found.groups.Delete(name) // a new group of this name has another number
		}
		body, err := q.client.do(ctx, &request{
			kind: wire.Groups, body: wire.NewBody(found.id), partition: wire.PartitionOf(found.id),
		})
		if err != nil {
			return result, err
		}
		numbers, err := wire.ParseGroups(body)
		if err != nil {
			return result, err
		}
		number, exists := numbers[name]
		if !exists {
			return result, refusal(ErrNoSuchGroup, "%s has no group %q: declare it", q.name, name)
		}
		found.groups.Store(name, number)
		return run(found, number)
	})
}

// Bind gives the queue a copy of each message that is published under a name that matches the
// pattern, such as "orders.*.paid" or "orders.>". It returns false if the binding was there.
func (q *Queue) Bind(ctx context.Context, pattern string) (bool, error) {
	changed, err := parseNumber(q.do(ctx, request{kind: wire.Bind, tail: []byte(pattern)}))
	if err == nil {
		q.keep(extra{extraBinding, pattern}, []byte(pattern), true)
	}
	return changed != 0, err
}

// Unbind removes a binding. It returns false if there was none.
func (q *Queue) Unbind(ctx context.Context, pattern string) (bool, error) {
	changed, err := parseNumber(q.do(ctx, request{kind: wire.Unbind, tail: []byte(pattern)}))
	if mayBeRemoved(err) {
		q.keep(extra{extraBinding, pattern}, nil, false)
	}
	return changed != 0, err
}

// Published counts the queues that a publish has reached.
type Published struct {
	Matched, Stored, Refused int
	// Level is the lowest one of the queues that have stored the messages.
	Level Level
}

func (p Published) check() error {
	if p.Matched == 0 {
		return ErrUnheard
	} else if p.Refused > 0 {
		return fmt.Errorf("%w: %d of %d have stored it", ErrPublishRefused, p.Stored, p.Matched)
	}
	return nil
}

// Publish puts messages of up to 64 KiB to every queue with a binding that matches the name. It
// fails with [ErrUnheard] if there is none, and with [ErrPublishRefused] if any refuses them. The
// counts are valid with these two errors, so a caller can allow them with [errors.Is].
//
// After a restart with --in-memory, it waits until this client has restored its bindings, and gives
// other clients a second for theirs.
func (c *Client) Publish(ctx context.Context, name string, messages ...Message) (Published, error) {
	if err := checkName(name); err != nil {
		return Published{}, err
	}
	var batch records
	for i := range messages {
		if err := batch.add(c.held.nameIn(ctx, &messages[i]), blob{}); err != nil {
			return Published{}, aboutMessage(err, i, messages)
		}
	}
	fields := wire.Body{}.U32(uint32(len(name))).U32(uint32(batch.count)).Text(name)
	publish := request{kind: wire.Publish, body: fields, tail: batch.bytes}
	publish.once, publish.restored = true, true
	for {
		body, err := c.do(ctx, &publish)
		if err != nil {
			return Published{}, blameMessage(err, messages)
		}
		r, v := wire.NewReader(body), c.view.Load()
		published := Published{int(r.U32()), int(r.U32()), int(r.U32()), Level(r.U8())}
		// A client without queues cannot see a restart, but may repeat a publish without a match.
		if published.Matched > 0 || v == nil || v.number == 1 || time.Since(v.at) >= restoreGrace {
			return published, cmp.Or(r.Err(), published.check())
		}
		if err := v.awaitGrace(ctx); err != nil {
			return Published{}, err
		}
	}
}
