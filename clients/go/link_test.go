package ringway_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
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

// startProxy passes each connection on to the address that choose returns, or closes it.
func startProxy(t *testing.T, host string, choose func() string) (address string) {
	listener := must(net.Listen("tcp", host+":0"))(t)
	t.Cleanup(func() { listener.Close() })
	relay := func(near net.Conn, backend string) {
		defer near.Close()
		far, err := net.Dial("tcp", backend)
		if err != nil {
			return
		}
		go func() {
			io.Copy(far, near)
			far.Close()
		}()
		io.Copy(near, far)
	}
	go func() {
		for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
			go relay(near, choose())
		}
	}()
	return listener.Addr().String()
}

// redirected connects to the address that a function returns instead, and fails if that is empty.
func redirected(to func(address string) string) ringway.Option {
	return ringway.WithDialer(func(ctx context.Context, kind, address string) (net.Conn, error) {
		if address = to(address); address == "" {
			return nil, errors.New("the address is out of reach")
		}
		return new(net.Dialer).DialContext(ctx, kind, address)
	})
}

// only lets one address be reached, and redirects all others.
func only(reachable, otherwise string) ringway.Option {
	return redirected(func(address string) string {
		if address == reachable {
			return address
		}
		return otherwise
	})
}

// onEachPartition declares a queue on each of four partitions. A new cluster may refuse at first.
func onEachPartition(
	ctx context.Context, t *testing.T, client *ringway.Client, options ...ringway.QueueOption,
) (queues []*ringway.Queue) {
	for i := 0; len(queues) < 4; i++ {
		if name := fmt.Sprint("jobs-", i); wire.HashOf(name)%4 == uint64(len(queues)) {
			until(ctx, t, "it is declared", func() bool {
				return errorOf(client.Declare(ctx, name, options...)) == nil
			})
			queues = append(queues, client.Queue(name))
		}
	}
	return queues
}

// runJobs starts a pool for each queue. The returned function passes jobs through all of them.
func runJobs(ctx context.Context, t *testing.T, queues []*ringway.Queue) func(rounds int) {
	handled := make(chan struct{}, 1)
	for _, q := range queues {
		work(ctx, t, q, 2, func(context.Context, *ringway.Job) error {
			handled <- struct{}{}
			return nil
		})
	}
	return func(rounds int) {
		for _, q := range slices.Repeat(queues, rounds) {
			put(ctx, t, q, "")
			receive(ctx, t, handled)
		}
	}
}

// awaitNoHandoffs allows for those of the figures themselves, and of the reports of pools.
func awaitNoHandoffs(ctx context.Context, t *testing.T, client *ringway.Client) {
	run := runJobs(ctx, t, onEachPartition(ctx, t, client))
	until(ctx, t, "each request goes to its own shard", func() bool {
		began, before := time.Now(), must(client.Handoffs(ctx))(t)
		run(50)
		// Each of the four pools reports once a second, which can take a handoff and its reply.
		return must(client.Handoffs(ctx))(t)-before < 25+8*uint64(time.Since(began).Seconds())
	})
}

var onePort = []string{"--shards", "4"}

func TestOnePortReachesEachShard(t *testing.T) {
	t.Run("directly", func(t *testing.T) {
		ctx := begin(t)
		awaitNoHandoffs(ctx, t, connect(t, serve(t, onePort...).Address))
	})
	t.Run("with TLS behind a proxy", func(t *testing.T) {
		ctx := begin(t)
		folder, server := t.TempDir(), newServer(t)
		file := func(name string) string { return filepath.Join(folder, name+".pem") }
		command(t, folder, "cert", "dev", folder, "--name", server.Host)
		check(t, server.Start(append([]string{"--cert", file("server"), "--key",
			file("server-key")}, onePort...)...))
		proxy := startProxy(t, server.Host, func() string { return server.Address })
		awaitNoHandoffs(ctx, t, connect(t, proxy, only(proxy, ""), ringway.WithCA(file("ca"))))
	})
	t.Run("through a follower", func(t *testing.T) {
		ctx := begin(t)
		_, follower := leaderAndFollower(ctx, t, startCluster(t, 3, onePort...))
		awaitNoHandoffs(ctx, t, connect(t, follower.Address, only(follower.Address, "")))
	})
}

func TestShortcutsLeaveHalfOfAUsersConnections(t *testing.T) {
	ctx := begin(t)
	folder, log := t.TempDir(), &lockedText{}
	users := filepath.Join(folder, "users.toml")
	token := ringway.WithToken(command(t, folder,
		"token", "create", "shop", "--users", users, "--administer", "*", "--connections", "4"))
	server := serve(t, append([]string{"--users", users}, onePort...)...)
	debug := slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug})
	client := connect(t, server.Address, token, ringway.WithLogger(slog.New(debug)))
	onEachPartition(ctx, t, client)
	until(ctx, t, "a shortcut is refused", func() bool {
		return !client.IsDirect() && strings.Contains(log.String(), "half of the allowed")
	})
	for range 2 {
		check(t, connect(t, server.Address, token).Ping(ctx))
	}
}

func leaderAndFollower(
	ctx context.Context, t *testing.T, hosts []*servertest.Server,
) (leader, follower *servertest.Server) {
	leader = leaderOf(ctx, t, hosts)
	return leader, hosts[(slices.Index(hosts, leader)+1)%len(hosts)]
}

// newDecoy returns a server that would accept the requests for another one.
func newDecoy(t *testing.T) *servertest.Server {
	return serve(t, "--shards", "4", "--auto-declare")
}

func TestNoRequestReachesAnotherServer(t *testing.T) {
	// A set-up returns the address for the client, and a dialer that also leads to the decoy.
	type setUp func(context.Context, *testing.T, func() string) (string, ringway.Option)
	for name, prepare := range map[string]setUp{
		"at the addresses of a cluster": func(
			ctx context.Context, t *testing.T, decoy func() string,
		) (string, ringway.Option) {
			_, follower := leaderAndFollower(ctx, t, startCluster(t, 3, "--shards", "4"))
			return follower.Address, redirected(func(address string) string {
				if address != follower.Address {
					return decoy()
				}
				return address
			})
		},
		"at the address of the first connection": func(
			_ context.Context, t *testing.T, decoy func() string,
		) (string, ringway.Option) {
			var dials atomic.Int64
			return serve(t, onePort...).Address, redirected(func(address string) string {
				if dials.Add(1) > 1 {
					return decoy()
				}
				return address
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx := begin(t)
			var misled atomic.Int64
			decoy := newDecoy(t)
			others := onEachPartition(ctx, t, connect(t, decoy.Address))
			address, option := prepare(ctx, t, func() string {
				misled.Add(1)
				return decoy.Address
			})
			queues, puts := onEachPartition(ctx, t, connect(t, address, option)), uint64(0)
			until(ctx, t, "the shortcuts were tried again", func() bool {
				for _, q := range queues {
					put(ctx, t, q, "")
				}
				puts++
				return misled.Load() > 4
			})
			for i, q := range queues {
				equal(t, [2]uint64{stats(ctx, t, q).Puts, stats(ctx, t, others[i]).Puts},
					[2]uint64{puts, 0})
			}
		})
	}
}

func TestAClientStaysWithItsServerWhenAShortcutEnds(t *testing.T) {
	ctx := begin(t)
	var backend atomic.Value
	var network network
	own, decoy, log := serve(t, onePort...), newDecoy(t), &lockedText{}
	backend.Store(own.Address)
	proxy := startProxy(t, own.Host, func() string { return backend.Load().(string) })
	client := connect(t, proxy, network.option(), logTo(log))
	queues := onEachPartition(ctx, t, client, ringway.QueueDedup(time.Hour))
	until(ctx, t, "each shard has its connection", client.IsDirect)

	backend.Store(decoy.Address)
	network.each(func(s *socket) {
		if s != network.sockets[0] {
			s.Close()
		}
	})
	judge := connect(t, own.Address)
	for _, q := range queues {
		put(ctx, t, q, "")
		equal(t, stats(ctx, t, judge.Queue(q.Name())).Puts, 1)
	}
	backend.Store(own.Address)
	until(ctx, t, "each shard has its connection again", client.IsDirect)
	equal(t, strings.Contains(log.String(), "WARN"), false)

	backend.Store(decoy.Address)
	network.cut()
	until(ctx, t, "the change of the server is reported", func() bool {
		return strings.Contains(log.String(), `WARN msg="ringway: another server answers`)
	})
}

func TestATunnelIsUsedForAllShards(t *testing.T) {
	ctx := begin(t)
	local := newDecoy(t)
	remote := serve(t, "--shards", "4", "--advertise", local.Host)
	tunnel := startProxy(t, local.Host, func() string { return remote.Address })
	awaitNoHandoffs(ctx, t, connect(t, tunnel, only(tunnel, local.Address)))
	equal(t, len(must(connect(t, local.Address).Queues(ctx, "jobs"))(t)), 0)
}

func TestAPoolLeavesAServerThatItsAddressNoLongerLeadsTo(t *testing.T) {
	ctx := begin(t)
	var backend atomic.Value
	old, next := serve(t), serve(t)
	backend.Store(old.Address)
	client := connect(t, startProxy(t, old.Host, func() string { return backend.Load().(string) }))
	q := must(client.Declare(ctx, "jobs"))(t)
	must(connect(t, next.Address).Declare(ctx, "jobs"))(t)
	backend.Store(next.Address)
	work(ctx, t, q, 1, nothing)
	there := connect(t, next.Address).Queue("jobs")
	put(ctx, t, there, "")
	until(ctx, t, "the job is done", func() bool { return stats(ctx, t, there).Acks == 1 })
}

func TestNoRequestWaitsForAnAddressThatNeverAnswers(t *testing.T) {
	ctx := begin(t)
	leader, follower := leaderAndFollower(ctx, t, startCluster(t, 3, onePort...))
	answers := make(chan struct{})
	release := sync.OnceFunc(func() { close(answers) })
	defer release()
	client := connect(t, follower.Address, redirected(func(address string) string {
		if address != follower.Address && !ringway.IsClosed(answers) {
			<-answers // even beyond the timeout of the attempt
			return ""
		}
		return address
	}))
	queues := onEachPartition(ctx, t, client)
	run := runJobs(ctx, t, queues)
	run(3)
	held := must(client.Declare(ctx, "held", ringway.QueueWhenFull(ringway.FullHold)))(t)
	put(ctx, t, held, "")

	release()
	until(ctx, t, "the next attempts have reached the leader", func() bool {
		return slices.Equal(client.Routes(), slices.Repeat([]string{leader.Address}, 4))
	})
	run(3)
	put(ctx, t, held, "")
}

func TestPutsKeepTheirOrderWhenAShortcutBecomesReady(t *testing.T) {
	ctx := begin(t)
	var network network
	client := connect(t, serve(t, onePort...).Address, network.option())
	check(t, client.Ping(ctx))
	network.down.Store(true)
	queues := onEachPartition(ctx, t, client)
	var first *socket
	network.each(func(s *socket) {
		if first == nil {
			first = s
		}
	})
	first.stalled.Lock()
	resume := sync.OnceFunc(first.stalled.Unlock)
	defer resume()
	for _, q := range queues {
		until(ctx, t, "a put is under way without its caller", func() bool {
			short, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
			defer cancel()
			return errors.Is(errorOf(q.Put(short, []byte("early"))), ringway.ErrOutcomeUnknown)
		})
	}
	network.down.Store(false)
	until(ctx, t, "each shard has its connection", client.IsDirect)
	time.AfterFunc(200*time.Millisecond, resume)
	together(len(queues), func(i int) { queues[i].Put(ctx, []byte("late")) })
	for _, q := range queues {
		equal(t, payloads(takeAll(ctx, t, q, 2)), []string{"early", "late"})
	}
}

// The heartbeat is longer than the test, so only greetings can end a silence.
func TestAClientBehindOneAddressLeavesOnlyASilentHost(t *testing.T) {
	ctx := begin(t)
	hosts := startCluster(t, 3)
	_, follower := leaderAndFollower(ctx, t, hosts)
	var turn atomic.Int64
	service := startProxy(t, follower.Host, func() string {
		return hosts[(turn.Add(1)-1)%3].Address
	})
	throughFollower := func(network *network) *ringway.Client {
		turn.Store(int64(slices.Index(hosts, follower)))
		network.only = service
		client := connect(t, service, network.option())
		check(t, client.Ping(ctx))
		return client
	}

	// On a busy host, the right greeting may come too late.
	until(ctx, t, "a client stays with a host that greets", func() bool {
		var network network
		client := throughFollower(&network)
		defer client.Close()
		network.deafen()
		short, cancel := context.WithTimeout(ctx, 2500*time.Millisecond)
		defer cancel()
		return errors.Is(client.Ping(short), context.DeadlineExceeded)
	})

	queues := onEachPartition(ctx, t, throughFollower(&network{}), ringway.QueueDedup(time.Hour))
	p := produce(ctx, queues[0])
	p.awaitMore(ctx, t)
	follower.Signal(syscall.SIGSTOP)
	began := time.Now()
	p.awaitMore(ctx, t)
	t.Logf("puts have continued after %v", time.Since(began))
	p.verify(ctx, t, queues[0])
}

func TestTheFirstRequestWaitsBehindAProxyWhileTheServerIsAway(t *testing.T) {
	for _, scheme := range []string{"ringway://", "ringways://"} {
		t.Run(scheme[:len(scheme)-3], func(t *testing.T) {
			ctx := begin(t)
			folder, server, flags := t.TempDir(), newServer(t), []string{"--auto-declare"}
			var options []ringway.Option
			if scheme == "ringways://" {
				file := func(name string) string { return filepath.Join(folder, name+".pem") }
				command(t, folder, "cert", "dev", folder, "--name", server.Host)
				flags = append(flags, "--cert", file("server"), "--key", file("server-key"))
				options = append(options, ringway.WithCA(file("ca")))
			}
			check(t, server.Start(flags...))
			server.Stop(syscall.SIGKILL)
			var accepted atomic.Int64
			address := server.Address
			proxy := startProxy(t, server.Host, func() string {
				accepted.Add(1)
				return address
			})
			q := connect(t, scheme+proxy, options...).Queue("jobs")
			stored := inBackground(func() error { return errorOf(q.Put(ctx, nil)) })
			until(ctx, t, "it has tried again", func() bool {
				return accepted.Load() >= 3 || len(stored) > 0
			})
			check(t, server.Start())
			check(t, receive(ctx, t, stored))
		})
	}
}

func TestWhichFurtherGreetingsAreTrusted(t *testing.T) {
	greeting := func(cluster, start uint64) *wire.Greeting {
		return &wire.Greeting{Cluster: cluster, Server: wire.Server{Start: start}}
	}
	for name, it := range map[string]struct {
		first, further *wire.Greeting
		trusted        bool
	}{
		"the same start":         {greeting(0, 1), greeting(0, 1), true},
		"another start":          {greeting(0, 1), greeting(0, 2), false},
		"another host":           {greeting(7, 1), greeting(7, 2), true},
		"another cluster":        {greeting(7, 1), greeting(8, 1), false},
		"a server of no cluster": {greeting(7, 1), greeting(0, 1), false},
	} {
		equal(t, fmt.Sprint(name, it.first.Trusts(it.further)), fmt.Sprint(name, it.trusted))
	}
}
