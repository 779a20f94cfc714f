package ringway

import (
	"strconv"
	"strings"
	"time"

	"ringway/internal/wire"
)

// The headers that have a meaning for the server.
const (
	headerID            = "ringway-id"
	headerTenant        = "ringway-tenant"
	headerTask          = "ringway-task"
	headerSession       = "ringway-session"
	headerAttempts      = "ringway-attempts"
	headerTimeout       = "ringway-timeout"
	headerOnFailure     = "ringway-on-failure"
	headerReplyTo       = "ringway-reply-to"
	headerCorrelation   = "ringway-correlation"
	headerParts         = "ringway-parts"
	headerAttempt       = "ringway-attempt"
	headerPart          = "ringway-part"
	headerKeepEarlier   = "ringway-keep-earlier"
	headerHolds         = "ringway-holds"
	headerFormerDedupID = "ringway-former-dedup-id"
	headerTrailer       = "sqs:trailer"
)

// Message is a payload with its attributes, for a batch. [NewMessage] creates one with options.
type Message struct {
	// Payload is not used after the put has returned.
	Payload []byte

	attributes []byte
	traits     traits
	hasJobID   bool
	err        error
}

// traits has the attributes that choose the part of a spread queue, or allow a repeat.
type traits uint8

const (
	hasKey traits = 1 << iota
	hasSession
	hasDedupID
	// namesOutcome is true for a deduplication id that only a queue with [QueueDedup] remembers.
	namesOutcome
)

// isKnown returns true if any queue recognizes a repeat of the message.
func (its traits) isKnown() bool { return its&(hasDedupID|namesOutcome) == hasDedupID }

// PutOption gives a message an attribute. An empty text or a zero leaves the attribute out. A
// message has each attribute at most once, except for headers, and 4 KiB of them together.
type PutOption func(*Message)

// NewMessage returns a message with attributes. An invalid one is reported by the put.
func NewMessage(payload []byte, options ...PutOption) Message {
	if len(options) == 0 {
		return Message{Payload: payload}
	}
	m := &Message{Payload: payload, attributes: make([]byte, 0, 64)}
	for _, option := range options {
		option(m)
	}
	return *m
}

// Key keeps the messages with this key in order: a group has one of them in flight at a time.
func Key(key string) PutOption { return func(m *Message) { m.text(wire.TagKey, key, hasKey) } }

// DedupID identifies a message, so that the queue stores it once within ten minutes, or within its
// [QueueDedup]. The client repeats such a put after a lost reply. Another message with this id
// fails with [ErrConflict].
func DedupID(id string) PutOption {
	if id == "" {
		return refused("a deduplication id is not empty")
	}
	its := hasDedupID
	if strings.HasPrefix(id, "ringway-after-") {
		its |= namesOutcome
	}
	return func(m *Message) { m.text(wire.TagDedupID, id, its) }
}

// Priority lets a message go before those with a lower one. It ranges from 0 to 7.
func Priority(priority int) PutOption {
	return func(m *Message) {
		if priority < 0 || priority > priorityMax {
			m.err = refusal(ErrInvalidOption, "a priority is 0 to %d", priorityMax)
		} else if priority > 0 {
			attribute := wire.Body(m.attributes).Attribute(wire.TagPriority, 1)
			m.attributes = attribute.U8(uint8(priority))
		}
	}
}

// Delay makes a message ready after this time.
func Delay(d time.Duration) PutOption {
	return func(m *Message) { m.number(wire.TagDelay, millis(d)) }
}

// At makes a message ready at this time, by the clock of the server. It excludes [Delay].
func At(at time.Time) PutOption {
	return func(m *Message) { m.number(wire.TagTime, at.UnixMilli()) }
}

// TTL lets a message expire if it is not delivered within this time after it is ready. A time
// of 0 or less is refused, since it is usually the rest of a deadline that has passed.
func TTL(d time.Duration) PutOption {
	return func(m *Message) {
		if d <= 0 {
			m.err = refusal(ErrInvalidOption, "a time to live must be positive")
		} else if err := checkUnit("the time to live", d); err != nil {
			m.err = err
		}
		m.number(wire.TagTTL, millis(d))
	}
}

// Header adds a header for the consumer. Name and value have 1,023 bytes together, and the value
// may be empty or binary. Names that begin with "ringway-" are reserved.
func Header(name, value string) PutOption { return func(m *Message) { m.header(name, value) } }

// KeepEarlier lets the put drop a message whose [JobID] or [DedupID] is known, in place of failing
// with [ErrConflict].
func KeepEarlier() PutOption { return label(headerKeepEarlier, "1") }

// JobID names a job. While the job is unfinished, a repeat stores nothing. A put with another
// payload, key or headers fails with [ErrConflict]. So does a put, publish or transfer with the
// context of the job's [Handler], or through the client whose [Delivery] has the job.
// Only the ids that the server assigns begin with "@".
func JobID(id string) PutOption {
	if id == "" {
		return refused("the id of a job is not empty")
	}
	if strings.HasPrefix(id, "@") {
		return refused("only the server gives ids that begin with '@'")
	}
	return label(headerID, id)
}

// Tenant names the tenant of a job. Tenants take turns, and can have limits.
func Tenant(tenant string) PutOption { return label(headerTenant, tenant) }

// Task names the kind of a job, so that one queue can have several.
func Task(task string) PutOption { return label(headerTask, task) }

// Session sends the jobs of a session to the same pool, one after the other.
func Session(session string) PutOption { return label(headerSession, session) }

// AttemptsMax limits how often this job runs, in place of the limit of its pool. A limit that was
// set for its queue is a ceiling.
func AttemptsMax(attempts int) PutOption {
	if attempts == 0 {
		return label(headerAttempts, "")
	}
	return label(headerAttempts, strconv.Itoa(attempts))
}

// Timeout limits the time of each attempt of this job, whatever the limit of its pool is.
func Timeout(d time.Duration) PutOption {
	return func(m *Message) {
		if err := checkUnit("the time limit", d); err != nil {
			m.err = err
		} else if d != 0 {
			m.header(headerTimeout, strconv.FormatInt(millis(d), 10))
		}
	}
}

// OnFailure names a task. If this job fails for good, even with its process, the server puts a job
// for that task into the same queue. [Record.FailedJob] reads it.
func OnFailure(task string) PutOption { return label(headerOnFailure, task) }

// refused is an option that makes its put fail.
func refused(why string) PutOption {
	return func(m *Message) { m.err = refusal(ErrInvalidOption, "%s", why) }
}

func label(name, value string) PutOption {
	return func(m *Message) {
		if value != "" {
			m.header(name, value)
		}
	}
}

func (m *Message) header(name, value string) {
	length := 1 + len(name) + len(value)
	if name == "" || len(name) > nameBytesMax || length > attributeValueBytesMax {
		m.err = refusal(ErrInvalidOption,
			"the name of a header has 1 to %d bytes, and name and value have %d together",
			nameBytesMax, attributeValueBytesMax-1)
		return
	}
	if name == headerSession {
		m.traits |= hasSession
	}
	m.hasJobID = m.hasJobID || name == headerID
	attribute := wire.Body(m.attributes).Attribute(wire.TagHeader, length)
	m.attributes = attribute.U8(uint8(len(name))).Text(name).Text(value)
}

func (m *Message) text(tag wire.Tag, value string, trait traits) {
	if len(value) > attributeValueBytesMax {
		m.err = refusal(ErrInvalidOption, "a key or a deduplication id has at most %d bytes",
			attributeValueBytesMax)
	} else if value != "" {
		m.attributes = wire.Body(m.attributes).Attribute(tag, len(value)).Text(value)
		m.traits |= trait
	}
}

func (m *Message) number(tag wire.Tag, value int64) {
	if value > 0 {
		m.attributes = wire.Body(m.attributes).Attribute(tag, 8).U64(uint64(value))
	}
}

// asRecord gives access to the attributes.
func (m *Message) asRecord() *Record {
	return &Record{more: &recordDetails{attributes: m.attributes}}
}

// check returns the error of a message whose record cannot be written.
func (m *Message) check() error {
	if m.err == nil && len(m.attributes) > attributesBytesMax {
		return errAttributesTooLarge
	}
	return m.err
}

var errAttributesTooLarge = refusal(ErrTooLarge,
	"the attributes of a message have at most %d bytes together", attributesBytesMax)

// records is an encoded batch.
type records struct {
	bytes wire.Body
	count int
	// traits are those that any message has.
	traits traits
	// anonymous is true if a message has no deduplication id that any queue remembers.
	anonymous bool
}

// add appends a message. If it has a blob, that stands for its payload.
func (r *records) add(m *Message, long blob) error {
	if err := m.check(); err != nil {
		return err
	}
	attributes, payload := m.attributes, m.Payload
	if long.id != 0 {
		named := wire.Body{}.Attribute(wire.TagBlob, 16).U64(long.id).U64(long.length)
		attributes, payload = append(named, attributes...), nil
	} else if len(payload) > payloadBytesMax {
		return refusal(ErrTooLarge, "a published payload has at most %d bytes", payloadBytesMax)
	}
	r.bytes = r.bytes.Record(attributes, payload)
	r.note(m.traits)
	return nil
}

func (r *records) note(its traits) {
	r.count++
	r.traits |= its
	r.anonymous = r.anonymous || !its.isKnown()
}
