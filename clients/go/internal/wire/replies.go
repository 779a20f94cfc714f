package wire

import (
	"cmp"
	"slices"
)

// The outcomes of the messages of a put, apart from 0 for stored ones.
const (
	OutcomeDuplicate = 1
	OutcomeScheduled = 2
)

// Run is a part of a batch whose sequences follow each other.
type Run struct {
	First uint64
	Count int
	// Value is the outcome in the reply to a put, and the number of the delivery in that to a take.
	Value uint32
}

// Stored is the reply to a put. Invariant: the counts of Runs add up to the messages of the put.
type Stored struct {
	Level uint8
	Runs  []Run
}

// ParseStored decodes the reply to a put of count messages.
func ParseStored(body []byte, count int) (Stored, error) {
	r := NewReader(body)
	first, answered := r.U64(), r.U32()
	level, duplicate, runs := r.U8(), r.U8(), r.U16()
	if r.short || int(answered) != count {
		return Stored{}, ErrMalformed
	}
	if runs == 0 {
		return Stored{level, []Run{{first, count, uint32(duplicate)}}}, nil
	}
	parsed := r.runs(uint32(runs), answered)
	return Stored{level, parsed}, r.Err()
}

// Taken is the reply to a take, or a delivery to a subscription. Invariant: the counts of Runs add
// up to Count, and Records has room for the headers of that many.
type Taken struct {
	Lease   uint64
	LeaseMS uint32
	Count   int
	Dropped uint32
	Runs    []Run
	Records []byte
}

// ParseTaken decodes the reply to a take up to its records.
func ParseTaken(body []byte) (Taken, error) {
	r := NewReader(body)
	t := Taken{Lease: r.U64(), LeaseMS: r.U32()}
	count, runs := r.U32(), r.U32()
	t.Dropped = r.U32()
	t.Runs = r.runs(runs, count)
	t.Count, t.Records = r.Count(count, RecordHeaderBytes), r.Rest()
	if r.short {
		return Taken{}, ErrMalformed
	}
	return t, nil
}

// runs reads runs that must have this many messages together.
func (r *Reader) runs(count, messages uint32) []Run {
	runs, sum := make([]Run, r.Count(count, 16)), uint64(0)
	for i := range runs {
		first, length, value := r.U64(), r.U32(), r.U32()
		runs[i], sum = Run{first, int(length), value}, sum+uint64(length)
	}
	r.short = r.short || sum != uint64(messages)
	return runs
}

// Settled is the reply to an ack, a nack or a finish.
type Settled struct {
	// Count is the number of messages that the request has settled.
	Count int
	// Stale and Unknown count the other messages that it has named.
	Stale, Unknown int
	// ranges has these messages in ascending order, unless they are all that the request has named.
	ranges []Run
}

// ParseSettled decodes the reply to an ack, a nack or a finish.
func ParseSettled(body []byte) (Settled, error) {
	const verdictSettled = 1
	r := NewReader(body)
	s := Settled{Count: int(r.U32()), Stale: int(r.U32()), Unknown: int(r.U32())}
	for range r.Count(r.U32(), 12) {
		if first, count, verdict := r.U32(), r.U32(), r.U32(); verdict == verdictSettled {
			s.ranges = append(s.ranges, Run{First: uint64(first), Count: int(count)})
		}
	}
	slices.SortFunc(s.ranges, func(a, b Run) int { return cmp.Compare(a.First, b.First) })
	return s, r.Err()
}

// Has returns true if a verdict says that the message with this index was settled.
func (s Settled) Has(index int) bool {
	_, found := slices.BinarySearchFunc(s.ranges, uint64(index), func(it Run, index uint64) int {
		if it.First <= index && index-it.First < uint64(it.Count) {
			return 0
		}
		return cmp.Compare(it.First, index)
	})
	return found
}

// Description has the fields of the reply to a describe that the client acts on.
type Description struct {
	WaitMaxMS     uint32
	DeliveriesMax uint32
	DedupMS       uint32
	IdleMS        uint64
	OrderPerKey   bool
	// Holds is true if a put waits while the queue is full.
	Holds bool
	// Parts is at least 1.
	Parts uint64
}

// ParseDescription decodes the reply to a describe.
func ParseDescription(body []byte) (Description, error) {
	if len(body) < 104 {
		return Description{}, ErrMalformed
	}
	return Description{
		WaitMaxMS:     le.Uint32(body[20:]),
		DeliveriesMax: le.Uint32(body[24:]),
		DedupMS:       le.Uint32(body[48:]),
		IdleMS:        le.Uint64(body[80:]),
		OrderPerKey:   body[90] == 1,
		Holds:         body[28] == 2,
		Parts:         max(1, uint64(le.Uint16(body[97:]))),
	}, nil
}

// ParseNumber decodes a reply that begins with an id or a count of 64 bits.
func ParseNumber(body []byte) (uint64, error) {
	r := NewReader(body)
	return r.U64(), r.Err()
}

// ParseGroups decodes the reply to a request for the groups of a queue into their numbers by name.
func ParseGroups(body []byte) (map[string]uint32, error) {
	r, groups := NewReader(body), map[string]uint32{}
	count, columns := r.U32(), r.U32()
	for range r.Count(count, 8) {
		number, _, nameBytes, _ := r.U32(), r.U8(), r.U8(), r.U16()
		r.Bytes(8 * r.Count(columns, 8))
		groups[string(r.Bytes(int(nameBytes)))] = number
	}
	return groups, r.Err()
}
