package ringway_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"ringway"
	"ringway/internal/servertest"
	"ringway/internal/wire"
)

// refusalOf returns the error of one attempt to connect.
func refusalOf(ctx context.Context, address string, options ...ringway.Option) error {
	options = append(options, ringway.WithConnectTimeout(servertest.Patience))
	client, err := ringway.Connect(ctx, address, options...)
	if err == nil {
		client.Close()
	}
	return err
}

func TestConnectSaysWhatIsWrong(t *testing.T) {
	ctx := begin(t)
	for _, address := range []string{"", "http://localhost", "a,,b", "localhost:port", "a/b"} {
		is(t, refusalOf(ctx, address), ringway.ErrInvalidOption)
	}
	server := serve(t, "--token", "secret")
	is(t, refusalOf(ctx, server.Address), ringway.ErrUnauthorized)
	is(t, refusalOf(ctx, server.Address, ringway.WithToken("wrong")), ringway.ErrUnauthorized)
	equal(t, errors.Is(refusalOf(ctx, server.Address), ringway.ErrUnavailable), false)
	check(t, refusalOf(ctx, server.Address, ringway.WithToken("secret\r\n")))
	check(t, refusalOf(ctx, ":7311", ringway.WithToken("secret"), ringway.WithDialer(
		func(ctx context.Context, kind, address string) (net.Conn, error) {
			if address != "localhost:7311" {
				return nil, errors.New(address)
			}
			return new(net.Dialer).DialContext(ctx, kind, server.Address)
		})))
	check(t, refusalOf(ctx, "ringway://secret@"+server.Address))
	is(t, connect(t, server.Address).Ping(ctx), ringway.ErrUnauthorized)
	is(t, connect(t, server.Address).Queue("jobs").Work(ctx, 1, echo), ringway.ErrUnauthorized)

	server.Stop(syscall.SIGKILL)
	is(t, refusalOf(ctx, server.Address), ringway.ErrUnavailable)
	impatient := connect(t, server.Address, ringway.WithReconnectTimeout(50*time.Millisecond))
	is(t, errorOf(impatient.Queue("jobs").Put(ctx, nil)), ringway.ErrUnavailable)

	stranger := must(net.Listen("tcp", server.Host+":0"))(t)
	defer stranger.Close()
	go func() {
		if conn, err := stranger.Accept(); err == nil {
			defer conn.Close()
			io.WriteString(conn, "-ERR unknown command 'RWAY'\r\n")
			io.Copy(io.Discard, conn)
		}
	}()
	is(t, refusalOf(ctx, stranger.Addr().String()), ringway.ErrProtocol)
}

func TestCloseEndsAllThatWaits(t *testing.T) {
	ctx := begin(t)
	client, g := connect(t, shared.Address), newGate()
	empty, jobs := must(client.Declare(ctx, newName()))(t), must(client.Declare(ctx, newName()))(t)
	subscription := must(empty.Subscribe(ctx, 1))(t)
	waiting := []<-chan error{
		inBackground(func() error { return errorOf(empty.Take(ctx, 1)) }),
		inBackground(func() error { return errorOf(subscription.Next(ctx)) }),
		inBackground(func() error { return jobs.Work(ctx, 1, g.handle) }),
		inBackground(func() error {
			return errorOf(jobs.Call(ctx, []byte("wait"), ringway.JobID("a")))
		}),
	}
	receive(ctx, t, g.begun)
	waiting = append(waiting, inBackground(func() error { return errorOf(jobs.WaitJob(ctx, "a")) }))
	check(t, client.Close())
	for _, ended := range waiting {
		is(t, receive(ctx, t, ended), ringway.ErrClosed)
	}
	is(t, errorOf(jobs.Put(ctx, nil)), ringway.ErrClosed)
	is(t, errorOf(jobs.Call(ctx, nil)), ringway.ErrClosed)
	is(t, client.Ping(ctx), ringway.ErrClosed)
}

func TestASilentConnectionIsReplaced(t *testing.T) {
	ctx := begin(t)
	var network network
	client := connect(t, serve(t, "--heartbeat", "1s").Address, network.option())
	check(t, client.Ping(ctx))
	network.deafen()
	check(t, client.Ping(ctx))
}

// producers put numbered messages from several goroutines.
type producers struct {
	stored atomic.Int64
	stop   func() error
}

func produce(ctx context.Context, q *ringway.Queue) *producers {
	var stopping atomic.Bool
	var next atomic.Int64
	p, errs := &producers{}, make([]error, 8)
	ended := inBackground(func() error {
		together(len(errs), func(i int) {
			for errs[i] == nil && !stopping.Load() {
				_, errs[i] = q.Put(ctx, []byte(fmt.Sprintf("%09d", next.Add(1))))
				p.stored.Add(1)
				time.Sleep(5 * time.Millisecond)
			}
		})
		return errors.Join(errs...)
	})
	p.stop = sync.OnceValue(func() error {
		stopping.Store(true)
		return <-ended
	})
	return p
}

func (p *producers) awaitMore(ctx context.Context, t *testing.T) {
	t.Helper()
	goal := p.stored.Load() + 30
	until(ctx, t, "more puts are stored", func() bool { return p.stored.Load() > goal })
}

// verify stops the producers, and checks that the queue has each of their messages once.
func (p *producers) verify(ctx context.Context, t *testing.T, q *ringway.Queue) {
	t.Helper()
	check(t, p.stop())
	var stored []string
	for m, err := range q.Browse(ctx, ringway.MessageReady) {
		check(t, err)
		stored = append(stored, string(m.Payload))
	}
	slices.Sort(stored)
	equal(t, len(stored), int(p.stored.Load()))
	equal(t, len(slices.Compact(stored)), int(p.stored.Load()))
}

func TestUnreadPushesReturnOnTheNextConnection(t *testing.T) {
	ctx, wires := begin(t), &network{}
	q := must(connect(t, serve(t).Address, wires.option()).Declare(ctx, "jobs"))(t)
	s := must(q.Subscribe(ctx, 100))(t)
	// A push may still be on its way when the connection ends.
	until(ctx, t, "an unread message is returned", func() bool {
		until(ctx, t, "a put", func() bool { return errorOf(q.Put(ctx, []byte("read"))) == nil })
		must(s.Next(ctx))(t)
		q.Put(ctx, []byte("unread"))
		stats(ctx, t, q)
		wires.cut()
		return wires.requests(wire.Finish) > 0
	})
}

func TestPutsAreStoredOnceThroughRestarts(t *testing.T) {
	ctx := begin(t)
	server := serve(t, append([]string{"--shards", "2"}, withData...)...)
	q := must(connect(t, server.Address).Declare(ctx, "jobs", ringway.QueueDedup(time.Hour)))(t)
	equal(t, stats(ctx, t, q).Level, ringway.LevelDurable)
	p := produce(ctx, q)
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		p.awaitMore(ctx, t)
		server.Stop(signal)
		check(t, server.Start())
	}
	p.awaitMore(ctx, t)
	p.verify(ctx, t, q)
}

func TestDeclaredQueuesReturnAfterARestartWithoutData(t *testing.T) {
	ctx := begin(t)
	server := serve(t)
	client, other := connect(t, server.Address), connect(t, server.Address)
	q := must(client.Declare(ctx, "jobs", ringway.QueueLease(time.Hour)))(t)
	check(t, q.DeclareGroup(ctx, "audit"))
	must(q.Bind(ctx, "orders.>"))(t)
	deleted := must(client.Declare(ctx, "deleted"))(t)
	must(deleted.Delete(ctx))(t)
	must(other.Declare(ctx, "opened"))(t)
	other.Close() // it would restore its queue
	opened, calls := must(client.Open(ctx, "opened"))(t), must(client.Declare(ctx, "calls"))(t)
	work(ctx, t, calls, 1, echo)
	answers := func() bool {
		short, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		result, _ := calls.Call(short, []byte("a"))
		return string(result) == "a"
	}
	until(ctx, t, "the pool answers", answers)

	server.Stop(syscall.SIGKILL)
	check(t, server.Start())
	equal(t, stats(ctx, t, q).Groups, 2)
	equal(t, must(client.Publish(ctx, "orders.eu", ringway.Message{}))(t).Stored, 1)
	equal(t, must(q.Take(ctx, 1, ringway.InGroup("audit")))(t).Lease, time.Hour)
	is(t, errorOf(deleted.Put(ctx, nil)), ringway.ErrNoSuchQueue)
	is(t, errorOf(opened.Put(ctx, nil)), ringway.ErrNoSuchQueue)
	until(ctx, t, "the pool answers again", answers)
}

func TestTwelveShards(t *testing.T) {
	ctx := begin(t)
	var network network
	server := serve(t, "--shards", "12")
	client := connect(t, server.Address, network.option())
	const bytes = 60_000
	var queues []*ringway.Queue
	for i := 0; len(queues) < 12; i++ {
		if name := fmt.Sprint("direct-", i); wire.HashOf(name)%12 == uint64(len(queues)) {
			queues = append(queues, must(client.Declare(ctx, name))(t))
		}
	}
	equal(t, len(must(client.Queues(ctx, "direct-"))(t)), 12)
	until(ctx, t, "each shard has got a put on its own connection", func() bool {
		for _, q := range queues {
			must(q.Put(ctx, make([]byte, bytes)))(t)
			must(q.Purge(ctx))(t)
		}
		used := 0
		network.each(func(s *socket) {
			if s.written.Load() > bytes {
				used++
			}
		})
		return used == 12
	})

	for _, dedup := range []time.Duration{0, time.Hour} {
		q := must(client.Declare(ctx, newName(), ringway.QueueSpread(5), ringway.QueueOrderPerKey(),
			ringway.QueueDedup(dedup)))(t)
		parts, partsOfKey := map[uint64]int{}, map[uint64]int{}
		for range 20 {
			parts[must(q.Put(ctx, nil))(t).Sequence>>52]++
		}
		for range 5 {
			partsOfKey[must(q.Put(ctx, nil, ringway.Key("k")))(t).Sequence>>52]++
		}
		equal(t, parts, map[uint64]int{0: 4, 1: 4, 2: 4, 3: 4, 4: 4})
		equal(t, len(partsOfKey), 1)
		takeAll(ctx, t, q, 10)
		drain := work(ctx, t, q, 3, echo)
		until(ctx, t, "all are done", func() bool { return stats(ctx, t, q).Acks == 25 })
		check(t, drain())
	}

	q := must(client.Declare(ctx, newName()))(t)
	check(t, connect(t, server.Address).Queue(q.Name()).Alter(ctx, ringway.QueueSpread(2)))
	until(ctx, t, "the producer uses the new part", func() bool {
		return must(q.Put(ctx, nil))(t).Sequence>>52 == 1
	})
}

func TestTakesStayWithThePartThatHasUrgentMessages(t *testing.T) {
	ctx := begin(t)
	q := declare(ctx, t, ringway.QueueSpread(2))
	for _, priority := range []int{0, 0, 7} {
		batch := make([]ringway.Message, 600-priority*50)
		for i := range batch {
			batch[i] = ringway.NewMessage(nil, ringway.Priority(priority))
		}
		must(q.PutBatch(ctx, batch))(t)
	}
	urgent, others := 0, 0
	for urgent < 250 {
		if takeAll(ctx, t, q, 1)[0].Sequence>>60 == 7 {
			urgent++
		} else if urgent > 0 {
			others++
		}
	}
	if others > 125 {
		t.Fatalf("%d messages have passed the urgent ones", others)
	}
}

func TestUsersWithFewPermissions(t *testing.T) {
	ctx := begin(t)
	folder := t.TempDir()
	users := filepath.Join(folder, "users.toml")
	token := func(name string, permissions ...string) ringway.Option {
		arguments := append([]string{"token", "create", name, "--users", users}, permissions...)
		return ringway.WithToken(command(t, folder, arguments...))
	}
	tokens := []ringway.Option{
		token("operator", "--administer", "*"), token("worker", "--take", "jobs"),
		token("producer", "--put", "jobs"),
		token("caller", "--put", "jobs", "--take", "ringway-replies",
			"--administer", "ringway-replies"),
	}
	server := serve(t, "--users", users, "--shards", "2")
	as := func(user int) *ringway.Client { return connect(t, server.Address, tokens[user]) }
	worker, producer, caller := as(1).Queue("jobs"), as(2).Queue("jobs"), as(3).Queue("jobs")
	g := newGate()

	drain := work(ctx, t, worker, 2, g.handle) // waits for the queue
	must(as(0).Declare(ctx, "jobs", tracked, ringway.QueueDedup(time.Hour)))(t)
	equal(t, string(must(caller.Call(ctx, noise(100_000)))(t)), "result")
	receive(ctx, t, g.begun)
	put(ctx, t, producer, "wait", ringway.JobID("a"))
	receive(ctx, t, g.begun)
	equal(t, must(producer.CancelJob(ctx, "a"))(t).Owner, "producer")
	equal(t, finished(ctx, t, producer, "a"), "cancelled 1 ")

	is(t, errorOf(worker.Put(ctx, nil)), ringway.ErrForbidden)
	is(t, errorOf(producer.Take(ctx, 1)), ringway.ErrForbidden)
	is(t, errorOf(producer.Call(ctx, nil)), ringway.ErrForbidden)
	contains(t, errorOf(producer.Call(ctx, nil)).Error(), "administer ringway-replies")
	contains(t, errorOf(worker.Put(ctx, nil)).Error(), `"jobs"`)
	for _, q := range []*ringway.Queue{producer, as(1).Queue("other")} {
		err := q.Work(ctx, 1, echo)
		is(t, err, ringway.ErrForbidden)
		contains(t, err.Error(), fmt.Sprintf("permission to take: the queue %q", q.Name()))
	}
	check(t, drain())
}

func TestARotatedTokenIsReadFromItsFile(t *testing.T) {
	ctx := begin(t)
	folder, server := t.TempDir(), newServer(t)
	users, file := filepath.Join(folder, "users.toml"), filepath.Join(folder, "token")
	run := func(words ...string) []byte {
		return []byte(command(t, folder, append(words, "--users", users)...))
	}
	token := run("token", "create", "shop", "--administer", "*")
	check(t, os.WriteFile(file, token, 0o600))
	check(t, server.Start("--users", users))
	client := connect(t, server.Address, ringway.WithTokenFile(file))
	check(t, client.Ping(ctx))

	check(t, os.WriteFile(file, append(run("token", "rotate", "shop"), "\r\n"...), 0o600))
	run("token", "revoke", "shop", "--earlier")
	server.Stop(syscall.SIGKILL)
	check(t, server.Start("--users", users))
	until(ctx, t, "the client is back", func() bool { return client.Ping(ctx) == nil })
	is(t, refusalOf(ctx, server.Address, ringway.WithTokenFile(file+"-none")), fs.ErrNotExist)
}

func TestTLS(t *testing.T) {
	ctx := begin(t)
	folder, server := t.TempDir(), newServer(t)
	file := func(name string) string { return filepath.Join(folder, name+".pem") }
	command(t, folder, "cert", "dev", folder, "--name", server.Host)
	check(t, server.Start("--shards", "2", "--cert", file("server"), "--key", file("server-key"),
		"--client-ca", file("ca")))
	trust := ringway.WithCA(file("ca"))
	own := ringway.WithClientCertificate(file("client"), file("client-key"))

	q := must(connect(t, server.Address, trust, own).Declare(ctx, "jobs"))(t)
	work(ctx, t, q, 1, echo)
	equal(t, must(q.Call(ctx, noise(300_000)))(t), noise(300_000))

	var untrusted *tls.CertificateVerificationError
	equal(t, errors.As(connect(t, "ringways://"+server.Address, own).Ping(ctx), &untrusted), true)
	otherName := ringway.WithTLS(&tls.Config{ServerName: "other.example"})
	equal(t, errors.As(refusalOf(ctx, server.Address, otherName, trust, own), &untrusted), true)
	equal(t, errors.Is(refusalOf(ctx, server.Address, own), ringway.ErrUnavailable), false)
	contains(t, fmt.Sprint(refusalOf(ctx, server.Address, own)), "WithCA")
	equal(t, refusalOf(ctx, server.Address, trust) != nil, true)
	contains(t, fmt.Sprint(refusalOf(ctx, server.Address)), "TLS")
	is(t, refusalOf(ctx, server.Address, ringway.WithCA(file("none"))), fs.ErrNotExist)
}
