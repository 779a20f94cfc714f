package ringway_test

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"ringway"
	"ringway/internal/servertest"
	"ringway/internal/wire"
)

// shared is the server of the examples, and of all tests that neither stop nor configure theirs.
var shared *servertest.Server

var sharedStarted time.Time

func TestMain(m *testing.M) {
	flag.Set("test.parallel", "6") // the tests wait for most of their time
	flag.Parse()
	if err := runTests(m); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runTests(m *testing.M) error {
	folder, err := os.MkdirTemp("", "ringway-go-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(folder)
	shared = servertest.New(folder)
	defer shared.Stop(syscall.SIGKILL)
	if err := shared.Start("--shards", "2"); err != nil {
		return err
	}
	sharedStarted = time.Now()
	os.Setenv("RINGWAY_ADDRESS", shared.Address)
	slog.SetDefault(slog.New(slog.NewTextHandler(io.Discard, nil)))
	if m.Run() != 0 {
		return errors.New("tests have failed")
	}
	// Each test has closed its clients.
	stacks := make([]byte, 1<<20)
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		all := string(stacks[:runtime.Stack(stacks, true)])
		if !strings.Contains(all, "created by ringway.") {
			return nil
		}
		if time.Since(began) > servertest.Patience {
			return errors.New("goroutines have outlived their client:\n" + all)
		}
	}
}

// begin makes a test parallel, and returns its context.
func begin(t *testing.T) context.Context {
	t.Parallel()
	return patient(t)
}

func patient(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), servertest.Patience)
	t.Cleanup(cancel)
	return ctx
}

func newServer(t *testing.T) *servertest.Server {
	server := servertest.New(t.TempDir())
	t.Cleanup(func() {
		if server.Stop(syscall.SIGKILL); t.Failed() {
			t.Logf("the log of %s:\n%s", server.Address, server.Log())
		}
	})
	return server
}

func serve(t *testing.T, flags ...string) *servertest.Server {
	server := newServer(t)
	check(t, server.Start(flags...))
	return server
}

// withData are the flags of a server whose queues survive a restart.
var withData = []string{"--data", "data", "--partitions", "4"}

// command runs the program, and returns its output.
func command(t *testing.T, folder string, arguments ...string) string {
	t.Helper()
	var complaints strings.Builder
	process := servertest.Command(folder, arguments...)
	process.Stderr = &complaints
	output, err := process.Output()
	if err != nil {
		t.Fatalf("ringway %v: %v: %s", arguments, err, &complaints)
	}
	return strings.TrimSpace(string(output))
}

// connect returns a client that waits as long as the test does.
func connect(t *testing.T, address string, options ...ringway.Option) *ringway.Client {
	t.Helper()
	log := &lockedText{}
	options = append([]ringway.Option{
		ringway.WithReconnectTimeout(servertest.Patience),
		ringway.WithConnectTimeout(servertest.Patience / 4),
		ringway.WithLogger(slog.New(slog.NewTextHandler(log, nil))),
	}, options...)
	client := must(ringway.New(address, options...))(t)
	t.Cleanup(func() {
		if client.Close(); t.Failed() {
			t.Logf("the log of a client:\n%s", log)
		}
	})
	return client
}

var names atomic.Int64

// newName returns a name that the shared server does not have yet.
func newName() string { return fmt.Sprint("queue-", names.Add(1)) }

// declare returns a new queue of the shared server.
func declare(ctx context.Context, t *testing.T, options ...ringway.QueueOption) *ringway.Queue {
	t.Helper()
	return must(connect(t, shared.Address).Declare(ctx, newName(), options...))(t)
}

func put(ctx context.Context, t *testing.T, q *ringway.Queue, text string, o ...ringway.PutOption) {
	t.Helper()
	must(q.Put(ctx, []byte(text), o...))(t)
}

// takeAll takes and acknowledges this many messages.
func takeAll(ctx context.Context, t *testing.T, q *ringway.Queue, count int) []ringway.Record {
	t.Helper()
	var all []ringway.Record
	for len(all) < count {
		d := must(q.Take(ctx, min(count-len(all), 4096), ringway.Acknowledged()))(t)
		all = append(all, d.Messages...)
	}
	return all
}

func payloads(messages []ringway.Record) []string {
	texts := []string{}
	for _, m := range messages {
		texts = append(texts, string(m.Payload))
	}
	return texts
}

func stats(ctx context.Context, t *testing.T, q *ringway.Queue) ringway.Stats {
	t.Helper()
	return must(q.Stats(ctx))(t)
}

func until(ctx context.Context, t *testing.T, what string, condition func() bool) {
	t.Helper()
	for !condition() {
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			t.Fatalf("waited in vain until %s", what)
		}
	}
}

func receive[T any](ctx context.Context, t *testing.T, from <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-from:
	case <-ctx.Done():
		t.Fatal("waited in vain for a channel")
	}
	return value
}

// inBackground runs a function, and returns a channel for its error.
func inBackground(run func() error) <-chan error {
	ended := make(chan error, 1)
	go func() { ended <- run() }()
	return ended
}

// together runs a function in many goroutines, and waits for them.
func together(count int, run func(i int)) {
	var group sync.WaitGroup
	for i := range count {
		group.Add(1)
		go func() {
			defer group.Done()
			run(i)
		}()
	}
	group.Wait()
}

func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		check(t, err)
		return value
	}
}

func errorOf[T any](_ T, err error) error { return err }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %.500s, want %.500s", fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", want))
	}
}

func is(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got the error %v, want %v", got, want)
	}
}

func contains(t *testing.T, text, part string) {
	t.Helper()
	if !strings.Contains(text, part) {
		t.Fatalf("%q does not contain %q", text, part)
	}
}

type lockedText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lockedText) Write(bytes []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(bytes)
}

func (l *lockedText) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// network has the real connections of a client, and can lose their replies or end them.
type network struct {
	mu      sync.Mutex
	sockets []*socket
	// down refuses new connections, and refused counts them.
	down    atomic.Bool
	refused atomic.Int64
	// only is the one address that can be reached, unless it is empty.
	only string
}

type socket struct {
	net.Conn
	deaf atomic.Bool
	mute atomic.Bool
	// stalled delays all writes while it is locked.
	stalled sync.Mutex
	written atomic.Int64
	// requests counts the frames of each kind, unless they are encrypted.
	requests [256]atomic.Int64
}

func (n *network) option() ringway.Option {
	return ringway.WithDialer(func(ctx context.Context, kind, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, kind, address)
		if err != nil {
			return nil, err
		}
		n.mu.Lock()
		defer n.mu.Unlock()
		if n.down.Load() || n.only != "" && address != n.only {
			n.refused.Add(1)
			conn.Close()
			return nil, errors.New("the network is down")
		}
		n.sockets = append(n.sockets, &socket{Conn: conn})
		return n.sockets[len(n.sockets)-1], nil
	})
}

func (n *network) each(visit func(*socket)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range n.sockets {
		visit(s)
	}
}

// deafen loses all further replies on the connections that exist.
func (n *network) deafen() { n.each(func(s *socket) { s.deaf.Store(true) }) }

// stall loses all further replies, and refuses the connections that would have them.
func (n *network) stall() {
	n.down.Store(true)
	n.deafen()
}

// mute loses all further requests on the connections that exist.
func (n *network) mute() { n.each(func(s *socket) { s.mute.Store(true) }) }

func (n *network) requests(kind wire.Kind) (count int64) {
	n.each(func(s *socket) { count += s.requests[kind].Load() })
	return count
}

func (n *network) cut() { n.each(func(s *socket) { s.Close() }) }

func (s *socket) Read(into []byte) (int, error) {
	for {
		if count, err := s.Conn.Read(into); !s.deaf.Load() {
			return count, err
		} else if err != nil {
			return 0, err
		}
	}
}

func (s *socket) Write(bytes []byte) (int, error) {
	s.stalled.Lock()
	defer s.stalled.Unlock()
	s.written.Add(int64(len(bytes)))
	for rest := bytes; len(rest) >= wire.HeaderBytes; { // the client writes whole frames
		s.requests[rest[4]].Add(1)
		rest = rest[min(wire.HeaderBytes+int(binary.LittleEndian.Uint32(rest)), len(rest)):]
	}
	if s.mute.Load() {
		return len(bytes), nil
	}
	return s.Conn.Write(bytes)
}
