package wire

import (
	"encoding/binary"
	"iter"
	"strings"
)

// RecordHeaderBytes is the length of the fields in front of the attributes of a record.
const RecordHeaderBytes = 8

// Tag says what an attribute means.
type Tag uint8

// The tags of attributes.
const (
	TagKey Tag = 1 + iota
	TagDelay
	TagTTL
	TagPriority
	TagDedupID
	TagHeader
	TagTime
	TagBlob
)

// Attribute appends the tag of an attribute and the length of its value, which has to follow.
func (b Body) Attribute(tag Tag, length int) Body { return b.U8(uint8(tag)).U16(uint16(length)) }

// Record appends a record.
func (b Body) Record(attributes, payload []byte) Body {
	b = b.U64(uint64(len(attributes)+len(payload)) | uint64(len(attributes))<<32)
	if len(attributes) > 0 {
		b = append(b, attributes...)
	}
	return append(b, payload...)
}

// CutRecord splits the first record from records.
func CutRecord(records []byte) (attributes, payload, rest []byte, ok bool) {
	if len(records) < RecordHeaderBytes {
		return nil, nil, nil, false
	}
	length, middle := uint64(le.Uint32(records)), uint64(le.Uint16(records[4:]))
	rest = records[RecordHeaderBytes:]
	if length > uint64(len(rest)) || middle > length {
		return nil, nil, nil, false
	}
	return rest[:middle:middle], rest[middle:length:length], rest[length:], true
}

// Record reads a record.
func (r *Reader) Record() (attributes, payload []byte) {
	var ok bool
	attributes, payload, r.rest, ok = CutRecord(r.rest)
	r.short = r.short || !ok
	return attributes, payload
}

// Attributes yields the tag and the value of each attribute, up to the first incomplete one.
func Attributes(attributes []byte) iter.Seq2[Tag, []byte] {
	return func(yield func(Tag, []byte) bool) {
		for rest := attributes; len(rest) >= 3; {
			end := 3 + int(le.Uint16(rest[1:]))
			if end > len(rest) || !yield(Tag(rest[0]), rest[3:end:end]) {
				return
			}
			rest = rest[end:]
		}
	}
}

// CutHeader splits the value of the attribute [TagHeader].
func CutHeader(attribute []byte) (name, value []byte, ok bool) {
	if len(attribute) == 0 || int(attribute[0]) >= len(attribute) {
		return nil, nil, false
	}
	end := 1 + int(attribute[0])
	return attribute[1:end], attribute[end:], true
}

// TrailerHeaders yields the headers in the trailer of a message of SQS or a step, up to the first
// incomplete one. It leaves out the reserved names, except those of results.
func TrailerHeaders(trailer []byte) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		r := NewReader(trailer)
		field := func() []byte {
			var length [4]byte
			copy(length[:], r.Bytes(4))
			return r.Bytes(int(binary.BigEndian.Uint32(length[:])))
		}
		for len(r.rest) > 0 {
			name, _, _, value := string(field()), field(), r.U8(), field()
			rest, isReserved := strings.CutPrefix(name, "ringway-")
			counts := !isReserved || strings.HasPrefix(rest, "result-")
			if r.short || counts && !yield(name, value) {
				return
			}
		}
	}
}
