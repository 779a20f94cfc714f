package ringway

import (
	"iter"
	"strconv"

	"ringway/internal/wire"
)

// Record is a message that the server has delivered or shown.
type Record struct {
	// Payload belongs to the caller. It shares its memory with the other messages of its delivery,
	// so copy a short one that stays for long.
	Payload []byte
	// Sequence is the number of the message in its queue.
	Sequence uint64
	// Deliveries counts how often it has been delivered, from 1. It is the attempt of a job.
	Deliveries int

	// more is nil for a plain message. Records are allocated by the million, so they are short.
	more *recordDetails
}

// recordDetails is shared by the copies of a record, and never changes.
type recordDetails struct {
	attributes []byte
	// trailer has the headers that a message of SQS or a step has had behind its payload.
	trailer []byte
}

func (r *Record) details() recordDetails {
	if r.more == nil {
		return recordDetails{}
	}
	return *r.more
}

// Key returns the key, or "" if there is none.
func (r *Record) Key() string { return string(r.attribute(wire.TagKey)) }

// Priority returns the priority, from 0 to 7.
func (r *Record) Priority() int { return int(wire.NewReader(r.attribute(wire.TagPriority)).U8()) }

// ID returns the id of the job, or "" if there is none.
func (r *Record) ID() string { return r.Header(headerID) }

// Tenant returns the tenant, or "" if there is none.
func (r *Record) Tenant() string { return r.Header(headerTenant) }

// Task returns the name of the task, or "" if there is none.
func (r *Record) Task() string { return r.Header(headerTask) }

// Session returns the session, or "" if there is none.
func (r *Record) Session() string { return r.Header(headerSession) }

// Header returns the value of the first header with this name, or "" if there is none.
func (r *Record) Header(name string) string {
	value, _ := r.lookUp(name)
	return string(value)
}

// Headers yields the names and values of all headers, in their order.
func (r *Record) Headers() iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for tag, attribute := range wire.Attributes(r.details().attributes) {
			name, value, ok := wire.CutHeader(attribute)
			// A consumer that copies all headers must not announce a trailer that is gone.
			hidden := r.more.trailer != nil && string(name) == headerTrailer
			if ok && tag == wire.TagHeader && !hidden && !yield(string(name), string(value)) {
				return
			}
		}
		for name, value := range wire.TrailerHeaders(r.details().trailer) {
			if !yield(name, string(value)) {
				return
			}
		}
	}
}

func (r *Record) lookUp(wanted string) ([]byte, bool) {
	for tag, attribute := range wire.Attributes(r.details().attributes) {
		name, value, ok := wire.CutHeader(attribute)
		if ok && tag == wire.TagHeader && string(name) == wanted {
			return value, true
		}
	}
	if r.details().trailer != nil {
		for name, value := range wire.TrailerHeaders(r.details().trailer) {
			if name == wanted {
				return value, true
			}
		}
	}
	return nil, false
}

func (r *Record) attribute(wanted wire.Tag) []byte {
	for tag, value := range wire.Attributes(r.details().attributes) {
		if tag == wanted {
			return value
		}
	}
	return nil
}

// blob returns the blob that has the payload, or one with the id 0.
func (r *Record) blob() blob {
	fields := wire.NewReader(r.attribute(wire.TagBlob))
	return blob{fields.U64(), fields.U64()}
}

// trailerBytes returns how many of the stored bytes are headers.
func (r *Record) trailerBytes(stored uint64) uint64 {
	text, found := r.lookUp(headerTrailer)
	if !found {
		return 0
	}
	length, err := strconv.ParseUint(string(text), 10, 64)
	if err != nil || length > stored {
		return 0
	}
	return length
}

// asSent takes the trailer off the payload. It returns true if the payload is in a blob instead.
func (r *Record) asSent() (isLong bool) {
	if r.blob().id != 0 {
		return true
	}
	if length := r.trailerBytes(uint64(len(r.Payload))); length > 0 {
		end := len(r.Payload) - int(length)
		r.Payload, r.more = r.Payload[:end:end], &recordDetails{r.more.attributes, r.Payload[end:]}
	}
	return false
}
