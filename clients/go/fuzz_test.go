package ringway

import (
	"bytes"
	"encoding/hex"
	"maps"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"ringway/internal/wire"
)

// recordedFrames returns the frames of the protocol's pages by their names.
func recordedFrames(t testing.TB) map[string][]byte {
	page, err := os.ReadFile("../../docs/protocol-reference.md")
	if err != nil {
		t.Fatal(err)
	}
	frames, noise := map[string][]byte{}, regexp.MustCompile(`;.*|\s`)
	blocks := regexp.MustCompile("(?s)```hex (\\S+)\n(.*?)```")
	for _, block := range blocks.FindAllSubmatch(page, -1) {
		frame, err := hex.DecodeString(string(noise.ReplaceAll(block[2], nil)))
		if err != nil {
			t.Fatal(err)
		}
		frames[string(block[1])] = frame[wire.HeaderBytes:]
	}
	return frames
}

// seeds returns valid replies, also of the kinds that the pages do not show.
func seeds(t testing.TB) [][]byte {
	greeting := wire.Body{}.U16(6).U16(0).U32(1 << 20).U32(1 << 16).U32(4096).U32(1024).
		U32(8 << 20).U32(15_000).U32(1).U8(1).Text("a").U32(2).U16(0).
		U64(7).U64(8).U8(1).U8(1).Text("b").
		U64(9).U64(1).U64(2).U64(3).U8(1).Text("0").U8(1).Text("c")
	if _, err := wire.ParseGreeting(greeting); err != nil {
		t.Fatal(err)
	}
	trailer := "\x00\x00\x00\x01n\x00\x00\x00\x06String\x01\x00\x00\x00\x01v"
	m := NewMessage([]byte("body"+trailer), Header(headerTrailer, "21"), Key("k"), Priority(1))
	bodies := [][]byte{greeting, takeReply([]Message{m})}
	frames := recordedFrames(t)
	for _, name := range slices.Sorted(maps.Keys(frames)) {
		if strings.HasSuffix(name, "-reply") {
			bodies = append(bodies, frames[name])
		}
	}
	return bodies
}

func takeReply(messages []Message) []byte {
	count := uint32(len(messages))
	body := wire.NewBody(1).U32(1000).U32(count).U32(1).U32(0).U64(10).U32(count).U32(1)
	for _, m := range messages {
		body = body.Record(m.attributes, m.Payload)
	}
	return body
}

// parseAsEach gives bytes to all parsers, and checks the invariants of those that accept them.
func parseAsEach(t *testing.T, body []byte) {
	if g, err := wire.ParseGreeting(body); err == nil {
		for partition := range uint64(256) {
			newView(1, &conn{greeting: g}).addressesOf(g.ShardOf(partition))
		}
	}
	if receipts, err := parseReceipts(body, 2, false); err == nil && len(receipts) != 2 {
		t.Fatalf("%x has %d receipts", body, len(receipts))
	}
	if described, err := wire.ParseDescription(body); err == nil && described.Parts == 0 {
		t.Fatalf("%x has no part", body)
	}
	wire.ParseGroups(body)
	if settled, err := wire.ParseSettled(body); err == nil {
		settled.Has(1)
	}
	parseVerdicts(&request{}, body, nil)
	var messages []Record
	if d, err := parseDelivery(nil, 1, body); err == nil {
		messages = d.Messages
	}
	shown, _, _ := parseBrowsed(body)
	for _, it := range shown {
		messages = append(messages, it.Record)
	}
	total := 0
	for _, m := range messages {
		total += wire.RecordHeaderBytes + len(m.Payload) + len(m.Key()) + min(m.Priority(), 1)
		for name, value := range m.Headers() {
			total += len(name) + len(value)
		}
	}
	if total > len(body) {
		t.Fatalf("%x has messages of %d bytes", body, total)
	}
}

// FuzzReplies searches further with `go test -fuzz Replies`.
func FuzzReplies(f *testing.F) {
	for _, body := range seeds(f) {
		f.Add(body)
	}
	f.Fuzz(parseAsEach)
}

func TestDamagedRepliesAreRefusedOrRead(t *testing.T) {
	random := rand.New(rand.NewPCG(58, 0))
	for _, body := range seeds(t) {
		for length := range body {
			parseAsEach(t, body[:length])
		}
		for i := 0; i < 400 && len(body) > 0; i++ {
			damaged := bytes.Clone(body)
			for range 1 + random.IntN(3) {
				values := []byte{0, 1, 0x7f, 0xff, byte(random.Uint32())}
				damaged[random.IntN(len(body))] = values[random.IntN(5)]
			}
			parseAsEach(t, damaged)
		}
	}
}

func TestRandomMessagesAreReadAsTheyWereWritten(t *testing.T) {
	random := rand.NewChaCha8([32]byte{58})
	text := func(least, most uint64) string {
		bytes := make([]byte, least+random.Uint64()%(most-least+1))
		random.Read(bytes)
		return string(bytes)
	}
	var messages []Message
	var wanted [][3]string
	for i := range 300 {
		it := [3]string{text(0, 300), text(0, 1024), text(0, 700)}
		name := strings.Repeat("n", 1+i%255)
		messages = append(messages, NewMessage([]byte(it[0]), Key(it[1]), Header(name, it[2])))
		wanted = append(wanted, it)
	}
	d, err := parseDelivery(nil, 1, takeReply(messages))
	if err != nil || len(d.Messages) != len(messages) {
		t.Fatal(d, err)
	}
	for i, m := range d.Messages {
		got := [3]string{string(m.Payload), m.Key(), m.Header(strings.Repeat("n", 1+i%255))}
		if got != wanted[i] || m.Sequence != uint64(10+i) {
			t.Fatalf("message %d is %q, and not %q", i, got, wanted[i])
		}
	}
}

func TestTheTablesOfTheProtocol(t *testing.T) {
	core, err := os.ReadFile("../../docs/protocol.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := regexp.MustCompile(`(?m)^\| ([1-9]\d*) \| (\w+) \| (?:yes|no) \| (\w+) \|`).
		FindAllStringSubmatch(string(core), -1)
	for _, row := range rows {
		code := Code(slices.Index(codeNames[:], row[2]))
		pause := strings.Replace(code.RetryAfter().String(), "0s", "no", 1)
		got := []string{strconv.Itoa(int(code)), code.Error(), pause}
		if !slices.Equal(got, row[1:]) {
			t.Errorf("the client has %v for %v", got, row[1:])
		}
	}
	if len(rows) < 31 {
		t.Errorf("the page has only %d codes", len(rows))
	}
	for name, folded := range map[string]uint64{
		"a": 0xaf63dc4c296230c0, "emails.dead.dead": 0x9bc8ab073b4c921b,
		".dead": 0xae1929b234092039,
	} {
		if wire.HashOf(name) != folded {
			t.Errorf("%q has the hash %x", name, wire.HashOf(name))
		}
	}
}
