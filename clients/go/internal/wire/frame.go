// Package wire encodes the requests and decodes the replies of docs/protocol.md. It does no I/O,
// and no input makes it panic.
package wire

import (
	"encoding/binary"
	"errors"
)

// Kind says what a request asks for. Its reply has the kind plus [Reply].
type Kind uint8

// The kinds of the requests that the client sends, and of the server's goodbye.
const (
	Greet       Kind = 1
	Declare     Kind = 2
	Open        Kind = 3
	Put         Kind = 4
	Take        Kind = 5
	Ack         Kind = 6
	Nack        Kind = 7
	Stat        Kind = 8
	List        Kind = 9
	Purge       Kind = 10
	Delete      Kind = 11
	Ping        Kind = 12
	Goodbye     Kind = 14
	Credit      Kind = 15
	Extend      Kind = 17
	Subscribe   Kind = 18
	Unsubscribe Kind = 19
	Group       Kind = 20
	Groups      Kind = 21
	Browse      Kind = 22
	Remove      Kind = 23
	Transfer    Kind = 26
	Bind        Kind = 27
	Unbind      Kind = 28
	Bindings    Kind = 29
	Publish     Kind = 30
	Pause       Kind = 32
	Describe    Kind = 33
	Upload      Kind = 34
	Download    Kind = 35
	Workflow    Kind = 36
	Finish      Kind = 37
	Report      Kind = 38
	Control     Kind = 39

	Reply Kind = 0x80
)

// HeaderBytes is the length of the header of a frame.
const HeaderBytes = 16

// ErrMalformed says that the bytes of a reply break the protocol.
var ErrMalformed = errors.New("ringway: the reply does not follow Ringway's protocol")

var le = binary.LittleEndian

// Header is the beginning of a frame. The client does not use streams.
type Header struct {
	Length uint32
	Kind   Kind
	Code   uint16
	// Stream is 0, except in a greeting that asks for a shard.
	Stream  uint32
	Request uint32
}

// Append appends the header to out.
func (h Header) Append(out []byte) []byte {
	return Body(out).U32(h.Length).U8(uint8(h.Kind)).U8(0).U16(h.Code).U32(h.Stream).U32(h.Request)
}

// ParseHeader decodes the header of a reply.
func ParseHeader(b *[HeaderBytes]byte) (Header, error) {
	h := Header{le.Uint32(b[0:]), Kind(b[4]), le.Uint16(b[6:]), le.Uint32(b[8:]), le.Uint32(b[12:])}
	if h.Kind&Reply == 0 || b[5] != 0 {
		return h, ErrMalformed
	}
	return h, nil
}

// Body is the body of a request. Each method appends a field.
type Body []byte

// NewBody begins a body with an id, and has room for the fixed fields of any request.
func NewBody(id uint64) Body { return make(Body, 0, 48).U64(id) }

// U8 appends a number of 8 bits.
func (b Body) U8(v uint8) Body { return append(b, v) }

// U16 appends a number of 16 bits.
func (b Body) U16(v uint16) Body { return le.AppendUint16(b, v) }

// U32 appends a number of 32 bits.
func (b Body) U32(v uint32) Body { return le.AppendUint32(b, v) }

// U64 appends a number of 64 bits.
func (b Body) U64(v uint64) Body { return le.AppendUint64(b, v) }

// Zeros appends reserved bytes.
func (b Body) Zeros(n int) Body { return append(b, make([]byte, n)...) }

// Text appends a text without its length.
func (b Body) Text(v string) Body { return append(b, v...) }

// Reader reads the fields of a reply. After the end of the bytes it returns zeros, and
// [Reader.Err] reports that.
type Reader struct {
	rest  []byte
	short bool
}

// NewReader returns a reader at the first byte of body.
func NewReader(body []byte) *Reader { return &Reader{rest: body} }

// Bytes returns the next n bytes without copying them.
func (r *Reader) Bytes(n int) []byte {
	if n < 0 || n > len(r.rest) {
		r.rest, r.short = nil, true
		return nil
	}
	field := r.rest[:n:n]
	r.rest = r.rest[n:]
	return field
}

// Rest returns all bytes that were not read yet.
func (r *Reader) Rest() []byte { return r.Bytes(len(r.rest)) }

// U8 reads a number of 8 bits.
func (r *Reader) U8() uint8 { return uint8(r.number(1)) }

// U16 reads a number of 16 bits.
func (r *Reader) U16() uint16 { return uint16(r.number(2)) }

// U32 reads a number of 32 bits.
func (r *Reader) U32() uint32 { return uint32(r.number(4)) }

// U64 reads a number of 64 bits.
func (r *Reader) U64() uint64 { return r.number(8) }

// Text reads a text behind a length of 8 bits.
func (r *Reader) Text() string { return string(r.Bytes(int(r.U8()))) }

// Count checks a number of entries that have at least entryBytes each. So a wrong number causes no
// large allocation or long loop.
func (r *Reader) Count(count uint32, entryBytes int) int {
	if uint64(count)*uint64(entryBytes) > uint64(len(r.rest)) {
		r.rest, r.short = nil, true
		return 0
	}
	return int(count)
}

// Err returns [ErrMalformed] if a field was missing.
func (r *Reader) Err() error {
	if r.short {
		return ErrMalformed
	}
	return nil
}

func (r *Reader) number(bytes int) uint64 {
	var padded [8]byte
	copy(padded[:], r.Bytes(bytes))
	return le.Uint64(padded[:])
}
