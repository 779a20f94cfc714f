package ringway

import (
	"slices"
	"sync"
)

// recycledBytesMin is the size from which reusing the body of a delivery pays.
const recycledBytesMin = 2 << 10

var (
	recycledBodies  recycled[byte]
	recycledRecords recycled[Record]
)

// Recycle lets later deliveries reuse the memory of this one, which spares a fast consumer most of
// its garbage collection. It is optional, and settles nothing.
//
// Call it last, and not beside another method: afterwards the program must use neither the
// delivery nor its messages and their payloads.
func (d *Delivery) Recycle() {
	if d.body == nil {
		return
	}
	if len(d.body) >= recycledBytesMin {
		clear(d.records)
		recycledRecords.put(d.records)
		recycledBodies.put(d.body)
	}
	d.Messages, d.records, d.body, d.isRecycled = nil, nil, nil, true
}

var errRecycled = refusal(ErrInvalidOption, "the delivery was recycled: settle it before that")

// recycled has the slices that programs have given back.
type recycled[T any] struct{ pool sync.Pool }

func (r *recycled[T]) put(items []T) { r.pool.Put(&items) }

// get returns a slice with old contents, or nil. Its delivery may be kept for long, so it has at
// most twice the room that is needed.
func (r *recycled[T]) get(length int) []T {
	items, _ := r.pool.Get().(*[]T)
	if items == nil || cap(*items) < length || cap(*items) > 2*length {
		return nil
	}
	return (*items)[:length]
}

// cloneBody copies the body of a reply out of the connection's buffer.
func cloneBody(buffered []byte) []byte {
	if len(buffered) >= recycledBytesMin {
		if body := recycledBodies.get(len(buffered)); body != nil {
			return body[:copy(body, buffered)]
		}
	}
	return slices.Clone(buffered) // unlike make, this does not clear the memory first
}

// newRecords returns empty records for the messages of a body.
func newRecords(count int, body []byte) []Record {
	if len(body) >= recycledBytesMin {
		if records := recycledRecords.get(count); records != nil {
			return records
		}
	}
	return make([]Record, count)
}
