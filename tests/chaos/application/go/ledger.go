package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"unsafe"

	"ringway"
)

// ledger is the file of a round. src/application/ledger.rs describes its entries.
var ledger = os.Getenv("CHAOS_LEDGER")

type fields = map[string]any

// work is a call, or one attempt at one item of a step.
type work struct {
	Case    string `json:"case"`
	Step    string `json:"step"`
	Attempt int    `json:"attempt"`
	Task    int    `json:"task"`
}

// run notes when a run of a job begins and ends. The judge needs a number that the worker has for
// itself meanwhile, and that no process has, so the job keeps its thread.
func run(job *ringway.Job, it work, do func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	worker, failed := syscall.Gettid(), true
	note("began", fields{
		"job": it, "sequence": job.Sequence, "deliveries": job.Deliveries, "tenant": job.Tenant(),
		"pool": os.Getenv("CHAOS_POOL"), "worker": worker,
	})
	defer func() { note("ended", fields{"worker": worker, "failed": failed}) }()
	err := do()
	failed = err != nil
	return err
}

// note appends an entry with one write. The newline before it ends a line that a kill has cut.
func note(entry string, values fields) {
	values["entry"], values["at_us"] = entry, monotonicMicroseconds()
	line, err := json.Marshal(values)
	check(err)
	file, err := os.OpenFile(ledger, os.O_WRONLY|os.O_APPEND, 0)
	check(err)
	defer file.Close()
	_, err = file.WriteString("\n" + string(line) + "\n")
	check(err)
}

// monotonicMicroseconds reads the clock that all processes share, which package time hides.
func monotonicMicroseconds() int64 {
	const clockMonotonic = 1
	var now syscall.Timespec
	syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, clockMonotonic, uintptr(unsafe.Pointer(&now)), 0)
	return now.Nano() / 1000
}

// mark is the file by which a gated step says that it has begun, or its caller that it is open.
func mark(name, what string) string { return filepath.Join(filepath.Dir(ledger), name+"."+what) }

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
