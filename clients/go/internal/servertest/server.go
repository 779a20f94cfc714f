//go:build linux

// Package servertest runs the real server for tests. The variable RINGWAY names the program.
package servertest

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// Patience is the limit of each wait. Only a test that fails reaches it.
const Patience = 2 * time.Minute

// Server is a process of `ringway serve`. It has a loopback address of its own, so that its port
// stays free during a restart.
type Server struct {
	// Host is its IP address, and Address has the port as well.
	Host, Address string

	folder  string
	flags   []string
	process *exec.Cmd
	ended   chan struct{}
}

// New returns a server that has not started yet, and that has its files in folder.
func New(folder string) *Server {
	host := fmt.Sprintf("127.%d.%d.%d", 1+rand.N(250), rand.N(256), 1+rand.N(250))
	return &Server{Host: host, Address: host + ":0", folder: folder}
}

// Command returns a command of the program that ends with this process.
func Command(folder string, arguments ...string) *exec.Cmd {
	command := exec.Command(os.Getenv("RINGWAY"), arguments...)
	command.Dir, command.Env = folder, []string{"RINGWAY_SPIN=0s", "RINGWAY_IN_MEMORY=true"}
	if driver := os.Getenv("RINGWAY_DRIVER"); driver != "" {
		command.Env = append(command.Env, "RINGWAY_DRIVER="+driver)
	}
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command
}

// Start starts the server and waits until it listens. Without flags it has those of its last start.
func (s *Server) Start(flags ...string) error {
	if len(flags) > 0 {
		s.flags = flags
	}
	portFile := filepath.Join(s.folder, "port")
	if err := os.RemoveAll(portFile); err != nil {
		return err
	}
	log, err := os.OpenFile(s.logFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	// A busy host must not end a connection that is slow to greet.
	process := Command(s.folder, append([]string{"serve", "--listen", s.Address}, s.flags...)...)
	process.Env = append(process.Env, "RINGWAY_PORT_FILE="+portFile, "RINGWAY_SHARDS=1",
		"RINGWAY_GREETING_TIMEOUT=1m", "RINGWAY_FRAME_TIMEOUT=1m")
	process.Stderr = log
	if err := process.Start(); err != nil {
		return fmt.Errorf("set RINGWAY to the path of the program: %w", err)
	}
	ended := make(chan struct{})
	s.process, s.ended = process, ended
	go func() {
		defer close(ended)
		process.Wait() // the log says why it has ended
	}()
	for timeout := time.After(Patience); ; {
		if line, _ := os.ReadFile(portFile); strings.HasSuffix(string(line), "\n") {
			s.Address = strings.TrimSpace(string(line))
			return nil
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ended:
			return fmt.Errorf("the server has ended: %s", s.Log())
		case <-timeout:
			return fmt.Errorf("the server does not listen: %s", s.Log())
		}
	}
}

// Signal sends a signal to the server, unless it has ended.
func (s *Server) Signal(signal syscall.Signal) {
	if s.process != nil && s.process.Process.Signal(signal) == nil && signal == syscall.SIGSTOP {
		// Its threads run on for a moment after the signal.
		syscall.Wait4(s.process.Process.Pid, nil, syscall.WUNTRACED, nil)
	}
}

// Stop sends a signal, and waits for the end of the server.
func (s *Server) Stop(signal syscall.Signal) {
	if s.Signal(signal); s.ended != nil {
		<-s.ended
	}
}

// Log returns all that the server has logged.
func (s *Server) Log() string {
	text, _ := os.ReadFile(s.logFile())
	return string(text)
}

func (s *Server) logFile() string { return filepath.Join(s.folder, "log") }
