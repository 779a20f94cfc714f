// Measures the Go client beside redigo and the Rust client: `make go-bench`.
//
// The servers have one CPU, and each load has another one. The loads take turns, and each ratio
// compares two measurements of the same round.
package main

import (
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"syscall"
	"time"
)

var (
	rounds    = flag.Int("rounds", 7, "how often each load is measured")
	duration  = flag.Duration("duration", 1500*time.Millisecond, "how long it is measured")
	warmup    = flag.Duration("warmup", 300*time.Millisecond, "how long it runs before that")
	serverCPU = flag.String("server-cpu", "0", "the CPU of the servers")
	loadCPU   = flag.String("load-cpu", "1", "the CPU of the loads")
	only      = flag.String("only", "", "measure only the rows with this in their name")
	profile   = flag.String("profile", "", "write a CPU profile of the loads in Go to this file")
)

// row compares two loads, each of which returns messages a second.
type row struct {
	name, other  string
	ours, theirs func() float64
}

func main() {
	flag.Parse()
	if runtime.NumCPU() > 1 { // Go sizes itself by the CPUs that it has at its start
		pinned := append([]string{"taskset", "-c", *loadCPU, must(os.Executable())}, os.Args[1:]...)
		log.Fatal(syscall.Exec(must(exec.LookPath("taskset")), pinned, os.Environ()))
	}
	runtime.LockOSThread() // the servers end with the thread that has started them
	folder := must(os.MkdirTemp("", "ringway-go-bench-"))
	defer os.RemoveAll(folder)
	ringway, redis := startRingway(folder), startRedis(folder)
	if *profile != "" {
		check(pprof.StartCPUProfile(must(os.Create(*profile))))
		defer pprof.StopCPUProfile()
	}
	rust := func() float64 { return inRust(ringway) }
	fmt.Println("| load | Go client | other client | median ratio (range) |\n|---|---|---|---|")
	for _, it := range []row{
		{"single puts from 256 goroutines", "redigo with `LPUSH`",
			func() float64 { return singlePuts(ringway) }, func() float64 { return pushes(redis) }},
		{"put, take and acknowledge in batches of 256", "the Rust client",
			func() float64 { return batches(ringway, true) }, rust},
		{"such batches without `Recycle`", "the Rust client",
			func() float64 { return batches(ringway, false) }, rust},
	} {
		if strings.Contains(it.name, *only) {
			it.compare()
		}
	}
}

func (r row) compare() {
	var ours, theirs, ratios []float64
	for round := range *rounds {
		if round%2 == 0 {
			ours, theirs = append(ours, r.ours()), append(theirs, r.theirs())
		} else {
			theirs, ours = append(theirs, r.theirs()), append(ours, r.ours())
		}
		ratios = append(ratios, ours[round]/theirs[round])
	}
	fmt.Printf("| %s | %s | %s: %s | %.2f (%.2f to %.2f) |\n", r.name, rate(median(ours)), r.other,
		rate(median(theirs)), median(ratios), slices.Min(ratios), slices.Max(ratios))
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

func rate(perSecond float64) string {
	if perSecond >= 1e6 {
		return fmt.Sprintf("%.3g M/s", perSecond/1e6)
	}
	return fmt.Sprintf("%.3g K/s", perSecond/1e3)
}

func startRingway(folder string) (address string) {
	portFile := filepath.Join(folder, "port")
	serve(os.Getenv("RINGWAY"), "serve", "--listen", "127.0.0.1:0", "--shards", "1",
		"--in-memory", "--port-file", portFile)
	await("ringway", func() bool {
		line, _ := os.ReadFile(portFile)
		address = strings.TrimSpace(string(line))
		return strings.HasSuffix(string(line), "\n")
	})
	return address
}

func startRedis(folder string) (address string) {
	free := must(net.Listen("tcp", "127.0.0.1:0"))
	address = free.Addr().String()
	check(free.Close())
	serve("redis-server", "--bind", "127.0.0.1", "--port", strings.Split(address, ":")[1],
		"--save", "", "--dir", folder)
	await("redis-server", func() bool {
		conn, err := net.Dial("tcp", address)
		return err == nil && conn.Close() == nil
	})
	return address
}

func serve(arguments ...string) {
	server := exec.Command("taskset", append([]string{"-c", *serverCPU}, arguments...)...)
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(server.Start())
}

func await(server string, listens func() bool) {
	for began := time.Now(); !listens(); time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			log.Fatal(server, " does not start")
		}
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
