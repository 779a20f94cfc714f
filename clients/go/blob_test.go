package ringway_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"strings"
	"testing"
	"time"

	"ringway"
)

func noise(length int) []byte {
	bytes := make([]byte, length)
	rand.NewChaCha8([32]byte{byte(length)}).Read(bytes)
	return bytes
}

func TestPayloadsOfAnyLength(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueLease(time.Hour))
	for _, length := range []int{0, 65_536, 65_537, 17 << 16, 17<<16 + 1, 2_500_001} {
		payload := noise(length)
		must(q.Put(ctx, payload, ringway.Header("name", "film")))(t)
		m := takeAll(ctx, t, q, 1)[0]
		equal(t, bytes.Equal(m.Payload, payload) && m.Header("name") == "film", true)

		must(q.PutFrom(ctx, bytes.NewReader(payload), int64(length)))(t)
		d, copied := must(q.Take(ctx, 1, ringway.LeaveLongPayloads()))(t), &bytes.Buffer{}
		equal(t, len(d.Messages[0].Payload) == length, length <= 65_536)
		check(t, d.WritePayload(ctx, 0, copied))
		equal(t, bytes.Equal(copied.Bytes(), payload), true)
	}
	batch := []ringway.Message{{Payload: []byte("a")}, {Payload: noise(70_000)}, {}}
	must(q.PutBatch(ctx, batch))(t)
	equal(t, payloads(takeAll(ctx, t, q, 3)), []string{"a", string(noise(70_000)), ""})

	is(t, errorOf(q.PutFrom(ctx, bytes.NewReader(noise(70_000)), 1<<30)), ringway.ErrTooLarge)
	is(t, errorOf(q.PutFrom(ctx, bytes.NewReader(noise(70_000)), 80_000)), io.ErrUnexpectedEOF)
	equal(t, stats(ctx, t, q).Ready, 0)
}

// cuttingReader ends all connections before each read.
type cuttingReader struct {
	io.Reader
	network *network
}

func (r cuttingReader) Read(into []byte) (int, error) {
	r.network.cut()
	return r.Reader.Read(into)
}

func TestAnUploadContinuesOnAnotherConnection(t *testing.T) {
	ctx := begin(t)
	var network network
	client := connect(t, shared.Address, network.option())
	q := must(client.Declare(ctx, newName(), ringway.QueueDedup(time.Hour)))(t)
	payload := noise(3 << 20)
	must(q.PutFrom(ctx, cuttingReader{bytes.NewReader(payload), &network}, 3<<20))(t)
	equal(t, bytes.Equal(takeAll(ctx, t, q, 1)[0].Payload, payload), true)
}

func TestLongAttributesOfSQSArriveAsHeaders(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	headers := map[string]string{"short": "s", "long": strings.Repeat("l", 5000)}
	bodies := []string{"body", strings.Repeat("b", 100_000)}
	verify := func(m *ringway.Record, body string) {
		t.Helper()
		all := maps.Collect(m.Headers())
		equal(t, []string{string(m.Payload), m.Header("long"), all["long"], all["short"]},
			[]string{body, headers["long"], headers["long"], "s"})
		equal(t, all["sqs:trailer"], "")
	}
	for _, body := range bodies {
		sendWithSQS(t, q.Name(), body, headers)
		verify(&takeAll(ctx, t, q, 1)[0], body)
	}
	jobs := make(chan *ringway.Job)
	work(ctx, t, q, 1, func(_ context.Context, job *ringway.Job) error {
		jobs <- job
		return nil
	})
	for _, body := range bodies {
		sendWithSQS(t, q.Name(), body, headers)
		verify(&receive(ctx, t, jobs).Record, body)
	}
}

// sendWithSQS writes the request itself, which saves compiling net/http.
func sendWithSQS(t *testing.T, queue, body string, headers map[string]string) {
	attributes := map[string]any{}
	for name, value := range headers {
		attributes[name] = map[string]string{"DataType": "String", "StringValue": value}
	}
	request := must(json.Marshal(map[string]any{
		"QueueUrl":    "http://" + shared.Address + "/000000000000/" + queue,
		"MessageBody": body, "MessageAttributes": attributes,
	}))(t)
	conn := must(net.Dial("tcp", shared.Address))(t)
	defer conn.Close()
	must(fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: %s\r\nX-Amz-Target: AmazonSQS.SendMessage\r\n"+
		"Content-Type: application/x-amz-json-1.0\r\nContent-Length: %d\r\n\r\n%s",
		shared.Address, len(request), request))(t)
	contains(t, must(bufio.NewReader(conn).ReadString('\n'))(t), " 200 ")
}

func TestPutFromEndsWithItsContextWhileTheReaderBlocks(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t)
	for _, length := range []int64{100, 200_000} {
		reader, writer := io.Pipe()
		defer reader.Close()
		putting, cancel := context.WithCancel(ctx)
		ended := inBackground(func() error { return errorOf(q.PutFrom(putting, reader, length)) })
		must(writer.Write(make([]byte, length/2)))(t)
		cancel()
		is(t, receive(ctx, t, ended), context.Canceled)
	}
	equal(t, stats(ctx, t, q).Puts, 0)
}
