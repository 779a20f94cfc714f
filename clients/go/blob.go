package ringway

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"ringway/internal/wire"
)

// blob has the bytes of a payload over 64 KiB.
type blob struct{ id, length uint64 }

// upload sends a payload in chunks, of which several are in flight.
func (q *Queue) upload(ctx context.Context, payload io.Reader, length int64) (blob, error) {
	long := blob{length: uint64(length)}
	window := make([]byte, min(length, chunksInFlight*payloadBytesMax))
	chunk := func(queue, offset uint64, part []byte) request {
		fields := wire.NewBody(queue).U64(long.id).U64(offset).U64(long.length)
		partition := wire.PartitionOf(queue)
		return request{kind: wire.Upload, body: fields, tail: part, partition: partition}
	}
	if err := q.client.readPayload(ctx, payload, window[:payloadBytesMax]); err != nil {
		return blob{}, err
	}
	queue, err := with(ctx, q, func(found *foundQueue) (_ uint64, err error) {
		first := chunk(found.id, 0, window[:payloadBytesMax])
		long.id, err = parseNumber(q.client.do(ctx, &first))
		return found.id, err
	})
	for offset := uint64(payloadBytesMax); err == nil && offset < long.length; {
		window = window[:min(long.length-offset, uint64(len(window)))]
		if err := q.client.readPayload(ctx, payload, window); err != nil {
			return blob{}, err
		}
		var chunks []request
		for part := range slices.Chunk(window, payloadBytesMax) {
			chunks = append(chunks, chunk(queue, offset, part))
			offset += uint64(len(part))
		}
		_, err = q.client.doAll(ctx, chunks)
	}
	return long, err
}

// readPayload fills a buffer. After an error, a read that has blocked may still write to it.
func (c *Client) readPayload(ctx context.Context, payload io.Reader, into []byte) error {
	switch payload.(type) {
	case *bytes.Reader, *bytes.Buffer, *strings.Reader:
		return readFull(payload, into)
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	// Close must not wait for the reader, so this is no goroutine of the client.
	ended, panicked := make(chan error, 1), make(chan any, 1)
	go func() {
		defer func() {
			if value := recover(); value != nil {
				panicked <- value
			}
		}()
		ended <- readFull(stoppableReader{ctx, payload}, into)
	}()
	select {
	case err := <-ended:
		return err
	case value := <-panicked:
		panic(value) // the caller may recover from the panics of its reader
	case <-ctx.Done():
		return ctx.Err()
	case <-c.ctx.Done():
		return ErrClosed
	}
}

// stoppableReader begins no read after the end of its context.
type stoppableReader struct {
	ctx    context.Context
	reader io.Reader
}

func (r stoppableReader) Read(into []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.reader.Read(into)
}

func readFull(payload io.Reader, into []byte) error {
	_, err := io.ReadFull(payload, into)
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return fmt.Errorf("ringway: reading the payload: %w", err)
	}
	return nil
}

// WritePayload writes the payload of a message to w. After a take with [LeaveLongPayloads] it
// downloads a long one, with 1 MiB of memory, and adds the long headers of a message of SQS.
func (d *Delivery) WritePayload(ctx context.Context, index int, w io.Writer) error {
	if err := d.checkIndex(index); err != nil {
		return err
	}
	m := &d.Messages[index]
	long := m.blob()
	if long.id == 0 || !d.leavesLong {
		_, err := w.Write(m.Payload)
		return err
	}
	return d.fetch(ctx, m, w)
}

// load replaces the payload of a message by its blob, if it has one.
func (d *Delivery) load(ctx context.Context, m *Record) error {
	long := m.blob()
	if long.id == 0 {
		return nil
	}
	payload := bytes.NewBuffer(make([]byte, 0, min(long.length, loadedBytesMax)))
	if err := d.fetch(ctx, m, payload); err != nil {
		return err
	}
	m.Payload = payload.Bytes()
	return nil
}

// loadAll loads the long payloads. If they need too much memory together, it returns the last
// messages to the queue.
func (d *Delivery) loadAll(ctx context.Context) error {
	loaded := uint64(0)
	for i := 0; d.hasLong && !d.leavesLong && i < len(d.Messages); i++ {
		length := d.Messages[i].blob().length
		if loaded > 0 && loaded+length > loadedBytesMax {
			_, err := d.release(ctx, i, len(d.Messages)-i)
			if err == nil {
				d.Messages = d.Messages[:i]
			}
			return err
		}
		loaded += length
		if err := d.load(ctx, &d.Messages[i]); err != nil {
			return err
		}
	}
	return nil
}

// fetch writes the blob of a message to w, except for its trailer, which it adds to the message.
func (d *Delivery) fetch(ctx context.Context, m *Record, w io.Writer) error {
	long := m.blob()
	end := long.length - m.trailerBytes(long.length)
	if err := d.download(ctx, long, 0, end, w); err != nil || end == long.length {
		return err
	}
	var buffer bytes.Buffer
	if err := d.download(ctx, long, end, long.length, &buffer); err != nil {
		return err
	}
	m.more = &recordDetails{m.more.attributes, buffer.Bytes()}
	return nil
}

func (d *Delivery) download(ctx context.Context, long blob, from, end uint64, w io.Writer) error {
	for from < end {
		var chunks []request
		for at := from; at < end && len(chunks) < chunksInFlight; at += payloadBytesMax {
			length := uint32(min(end-at, payloadBytesMax))
			chunks = append(chunks, request{
				kind: wire.Download, partition: wire.PartitionOf(long.id),
				body: wire.NewBody(d.queueID).U64(long.id).U64(at).U32(length).U32(0),
			})
		}
		bodies, err := d.queue.client.doAll(ctx, chunks)
		if err != nil {
			return err
		}
		for _, body := range bodies {
			length := min(end-from, payloadBytesMax)
			if uint64(len(body)) != 8+length {
				return ErrProtocol
			}
			if _, err := w.Write(body[8:]); err != nil {
				return err
			}
			from += length
		}
	}
	return nil
}
