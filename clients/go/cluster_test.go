package ringway_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"ringway"
	"ringway/internal/servertest"
	"ringway/internal/wire"
)

func startCluster(t *testing.T, size int, more ...string) []*servertest.Server {
	var hosts []*servertest.Server
	var members []string
	for range size {
		hosts = append(hosts, newServer(t))
		members = append(members, hosts[len(hosts)-1].Host)
	}
	for _, host := range hosts {
		flags := []string{"--cluster-listen", host.Host, "--heartbeat", "10m"}
		flags = append(flags, "--cluster-hosts", strings.Join(members, ","))
		check(t, host.Start(slices.Concat(flags, withData, more)...))
	}
	return hosts
}

// leaderOf waits until all hosts are up and vote, and returns the leader.
func leaderOf(ctx context.Context, t *testing.T, hosts []*servertest.Server) *servertest.Server {
	leader := -1
	until(ctx, t, "the cluster is whole", func() bool {
		table, _ := servertest.Command("", "cluster", "ls", "--address", hosts[0].Address).Output()
		followers := 0
		for _, line := range strings.Split(string(table), "\n") {
			if row := strings.Fields(line); len(row) > 3 && row[2] == "up" && row[1] == "follower" {
				followers++
			} else if len(row) > 3 && row[1] == "leader" {
				leader = slices.IndexFunc(hosts, func(it *servertest.Server) bool {
					return it.Address == row[3]
				})
			}
		}
		return leader >= 0 && followers == len(hosts)-1
	})
	return hosts[leader]
}

// The heartbeat is longer than the test, so only the greetings of other hosts can end a silence.
func TestAClientWithOneAddressFollowsElections(t *testing.T) {
	ctx := begin(t)
	hosts := startCluster(t, 3)
	first := leaderOf(ctx, t, hosts)
	client, g := connect(t, first.Address), newGate()
	var q, jobs *ringway.Queue
	until(ctx, t, "the cluster has job control", func() bool {
		q, _ = client.Declare(ctx, "numbers", ringway.QueueDedup(time.Hour))
		jobs, _ = client.Declare(ctx, "jobs", tracked, ringway.QueueDedup(time.Hour))
		return q != nil && jobs != nil
	})
	until(ctx, t, "the client knows all hosts", func() bool { return len(client.Hosts()) == 3 })
	work(ctx, t, jobs, 2, g.handle)
	put(ctx, t, jobs, "wait", ringway.JobID("a"))
	receive(ctx, t, g.begun)
	p := produce(ctx, q)

	for _, signal := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
		p.awaitMore(ctx, t)
		leader, began := leaderOf(ctx, t, hosts), time.Now()
		leader.Signal(signal)
		p.awaitMore(ctx, t)
		t.Logf("%v: puts have continued after %v", signal, time.Since(began))
		equal(t, string(must(jobs.Call(ctx, nil))(t)), "result")
		leader.Signal(syscall.SIGCONT)
	}
	close(g.open)
	equal(t, must(jobs.WaitJob(ctx, "a"))(t).State, ringway.JobDone)
	runs := 0
	for len(g.begun) > 0 {
		if (<-g.begun).ID() == "a" {
			runs++
		}
	}
	equal(t, runs, 0)
	p.verify(ctx, t, q)
}

func TestHostsOfDifferentClustersAreRefused(t *testing.T) {
	ctx := begin(t)
	member, single := newServer(t), serve(t)
	check(t, member.Start(append([]string{"--cluster-listen", member.Host}, withData...)...))
	command(t, "", "cluster", "init", "--address", member.Address)
	check(t, connect(t, member.Address).Ping(ctx))
	until(ctx, t, "both hosts answer in time", func() bool {
		err := refusalOf(ctx, member.Address+","+single.Address)
		return err != nil && strings.Contains(err.Error(), "different clusters")
	})
}

func TestCallsContinueWhenTheGroupOfTheirReplyQueueIsLost(t *testing.T) {
	ctx := begin(t)
	hosts := startCluster(t, 5)
	address := leaderOf(ctx, t, hosts).Address
	words := strings.Fields("cluster split 4 --replicas 3 --json --address " + address)
	var status struct {
		Members []struct {
			Clients string
			Groups  []uint64 `json:"stored_groups"`
		}
	}
	check(t, json.Unmarshal(must(servertest.Command("", words...).Output())(t), &status))
	groups := [4]uint64{1, 3, 4, 2} // of the four partitions, by planning::divide
	hostsOf := func(name string) (addresses []string) {
		for _, member := range status.Members {
			if slices.Contains(member.Groups, groups[wire.HashOf(name)%4]) {
				addresses = append(addresses, member.Clients)
			}
		}
		return addresses
	}
	var all []string
	for _, host := range hosts {
		all = append(all, host.Address)
	}
	client := connect(t, strings.Join(all, ","))
	replyQueueFor := func(name string) string {
		jobs := must(client.Declare(ctx, name, ringway.QueueDedup(time.Hour)))(t)
		stop := work(ctx, t, jobs, 1, func(_ context.Context, job *ringway.Job) error {
			job.SetResult([]byte(job.Header("ringway-reply-to")))
			return nil
		})
		defer stop() // otherwise the pool may wait for the lost group to confirm its result
		return string(must(jobs.Call(ctx, nil))(t))
	}
	first := replyQueueFor("first")
	lost := hostsOf(first)[:2]
	for number := range 20 {
		must(must(client.Declare(ctx, fmt.Sprint("bound", number)))(t).Bind(ctx, "all"))(t)
	}
	for _, host := range hosts {
		if slices.Contains(lost, host.Address) {
			host.Signal(syscall.SIGKILL)
		}
	}
	until(ctx, t, "the group is absent", func() bool {
		list := servertest.Command("", "cluster", "ls", "--address", hostsOf(first)[2])
		said, _ := list.CombinedOutput()
		return strings.Contains(string(said), "has no majority without")
	})
	name := "jobs"
	for number := 0; slices.Contains(hostsOf(name), lost[0]); number++ {
		name = fmt.Sprint("jobs", number)
	}
	equal(t, replyQueueFor(name) != first, true)
	equal(t, errorOf(client.Publish(ctx, "other", ringway.Message{})), ringway.ErrUnheard)
}
