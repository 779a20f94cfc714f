package ringway

import (
	"context"
	"maps"
	"time"
)

// QueueOption is an option for [Client.Declare] and [Queue.Alter]. docs/options.md has the ranges
// and the defaults. A duration between 0 and 1 ms is refused, since it lacks its unit.
type QueueOption struct {
	name  string
	value any
}

// FullPolicy says what happens to a put when its queue is full.
type FullPolicy string

// The policies for a full queue.
const (
	FullReject     FullPolicy = "reject"      // refuse it with [ErrQueueFull]
	FullDropOldest FullPolicy = "drop-oldest" // drop the oldest messages
	FullHold       FullPolicy = "hold"        // let it wait for room
)

// Level says which failures of the server a message survives.
type Level uint8

// The levels, from the fastest to the safest.
const (
	LevelMemory     Level = iota // none
	LevelWritten                 // a crash of the server
	LevelDurable                 // a power failure
	LevelReplicated              // the loss of a host
)

// String returns the name of the level in the options of a queue.
func (l Level) String() string {
	return [...]string{"memory", "written", "durable", "replicated", "unknown"}[min(l, 4)]
}

// QueueSetting sets any option by its name in docs/options.md, to a value as JSON has it or to a
// [time.Duration].
func QueueSetting(name string, value any) QueueOption { return QueueOption{name, value} }

// QueueUpdate lets [Client.Declare] change the other options that it is given, if the queue exists
// with different values.
func QueueUpdate() QueueOption { return QueueOption{updateOption, true} }

const updateOption = "update"

// QueueMessagesMax limits the messages of the queue.
func QueueMessagesMax(n int64) QueueOption { return QueueOption{"messages_max", n} }

// QueueBytesMax limits the bytes of its messages.
func QueueBytesMax(n int64) QueueOption { return QueueOption{"bytes_max", n} }

// QueueWhenFull sets the policy for a queue that has reached one of these limits.
func QueueWhenFull(policy FullPolicy) QueueOption { return QueueOption{"full_policy", policy} }

// QueueLease sets how long a lease lasts unless the take says otherwise.
func QueueLease(d time.Duration) QueueOption { return QueueOption{"lease_ms", d} }

// QueueWaitMax sets how long a full queue holds a put.
func QueueWaitMax(d time.Duration) QueueOption { return QueueOption{"wait_max_ms", d} }

// QueueDeliveriesMax sets the deliveries after which a message is a dead letter; 0 for no limit.
func QueueDeliveriesMax(n int) QueueOption { return QueueOption{"deliveries_max", n} }

// QueueLevel sets how safe a message is when its put is answered.
func QueueLevel(level Level) QueueOption { return QueueOption{"level", level.String()} }

// QueueWeightedPriorities gives each priority a share of the deliveries, instead of a strict order.
func QueueWeightedPriorities() QueueOption { return QueueOption{"priority", "weighted"} }

// QueueTTL sets how long a message may wait for its consumers.
func QueueTTL(d time.Duration) QueueOption { return QueueOption{"ttl_ms", d} }

// QueueDeadLetterExpired makes dead letters of expired messages, instead of dropping them.
func QueueDeadLetterExpired(on bool) QueueOption { return QueueOption{"dead_letter_expired", on} }

// QueueBackoff sets the pause before a failed message is delivered again.
func QueueBackoff(d time.Duration) QueueOption { return QueueOption{"backoff_ms", d} }

// QueueBackoffMax doubles that pause with each delivery, up to this time.
func QueueBackoffMax(d time.Duration) QueueOption {
	return QueueOption{"backoff_max_ms", d}
}

// QueueDedup sets how long the queue recognizes a repeated put. Within that time, the client
// repeats a put whose reply was lost, and it is stored once.
func QueueDedup(d time.Duration) QueueOption { return QueueOption{"dedup_ms", d} }

// QueueKeep sets how long settled messages are kept, so that a new group can replay them.
func QueueKeep(d time.Duration) QueueOption { return QueueOption{"keep_ms", d} }

// QueueIdle deletes the queue when it is empty and has not been used for this time. A client
// that has declared it declares it again when it uses the queue.
func QueueIdle(d time.Duration) QueueOption { return QueueOption{"idle_ms", d} }

// QueueSpread spreads the queue over several shards, which gives up its overall order. Each key
// keeps its order.
func QueueSpread(shards int) QueueOption { return QueueOption{"spread", shards} }

// QueueOrderPerKey keeps the order of each key in a spread queue, which is the default.
func QueueOrderPerKey() QueueOption { return QueueOption{"spread_order", "per-key"} }

// QueueOrderRelaxed lets the parts of a spread queue ignore the order of keys.
func QueueOrderRelaxed() QueueOption { return QueueOption{"spread_order", "relaxed"} }

// QueueRate limits the deliveries to all consumers of a group, such as "10/s" or "3/10s".
func QueueRate(rate string) QueueOption { return QueueOption{"rate", rate} }

// QueueConcurrency limits the messages that all consumers of a group have at once.
func QueueConcurrency(n int) QueueOption { return QueueOption{"concurrency", n} }

// QueueTenantRate is like [QueueRate] for each tenant.
func QueueTenantRate(rate string) QueueOption { return QueueOption{"tenant_rate", rate} }

// QueueTenantConcurrency is like [QueueConcurrency] for each tenant.
func QueueTenantConcurrency(n int) QueueOption { return QueueOption{"tenant_concurrency", n} }

// QueueTrack gives each job an id, and keeps its outcome for this time.
func QueueTrack(d time.Duration) QueueOption { return QueueOption{"track_ms", d} }

// QueueDeadLetters moves dead letters on from NAME.dead to another queue.
func QueueDeadLetters(queue string) QueueOption { return QueueOption{"dead_letters", queue} }

// Alter changes some options, all of them or none.
func (q *Queue) Alter(ctx context.Context, options ...QueueOption) error {
	values, err := optionValues(options)
	if err != nil {
		return err
	}
	var altered struct{ Queue uint64 }
	if err := q.control(ctx, "alter", values, &altered); err != nil {
		return err
	}
	q.remember(func(r *recipe) { maps.Copy(r.options, values) })
	_, err = q.describe(ctx, altered.Queue)
	return err
}

// Options returns the values of all options by their names, as [encoding/json] decodes them.
func (q *Queue) Options(ctx context.Context) (map[string]any, error) {
	var defined struct{ Options map[string]any }
	err := q.control(ctx, "options", object{}, &defined)
	return defined.Options, err
}

func optionValues(options []QueueOption) (map[string]any, error) {
	values := map[string]any{}
	for _, option := range options {
		values[option.name] = option.value
		if d, ok := option.value.(time.Duration); ok {
			if err := checkUnit("the option "+option.name, d); err != nil {
				return nil, err
			}
			values[option.name] = millis(d)
		}
	}
	return values, nil
}

// checkUnit refuses a setting such as 30, which Go takes for nanoseconds. It does not suit delays
// and waits, which programs compute from the clock.
func checkUnit(setting string, d time.Duration) error {
	if d != 0 && d.Abs() < time.Millisecond {
		return refusal(ErrInvalidOption, "%s is %v, which is less than 1 ms: give it a unit, "+
			"as in 30*time.Second", setting, d)
	}
	return nil
}

// millis rounds up, since 0 has a meaning of its own in most fields.
func millis(d time.Duration) int64 {
	if d%time.Millisecond > 0 {
		return d.Milliseconds() + 1
	}
	return d.Milliseconds()
}

// millis32 is like millis for a field of 32 bits, whose highest value is reserved.
func millis32(d time.Duration) uint32 { return uint32(min(max(millis(d), 0), 1<<32-2)) }

// timeOf converts milliseconds since 1970, with 0 for none.
func timeOf(ms int64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	return time.UnixMilli(ms)
}
