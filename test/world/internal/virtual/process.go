//go:build linux

package virtual

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"
	"unsafe"
)

//go:linkname hookNotify os/signal.virtualNotify
var hookNotify func(chan<- os.Signal, []os.Signal)

// Process is a function's goroutine, with all goroutines and timers that descend from it.
type Process struct {
	pausedUntil, clockError int64 // The runtime reads these two.

	Name    string
	Machine *Machine
	// Done is closed when the function has returned. Status is then its result, or Killed.
	Done   chan struct{}
	Status int

	dead     bool
	handlers []handler
	output   []byte
}

// Killed is the Status of a process that a signal has ended.
const Killed = -1

type handler struct {
	channel chan<- os.Signal
	signals []os.Signal
}

// Current returns the process of the calling goroutine. The test's own goroutines have none, and meet no faults.
func Current() *Process { return (*Process)(*currentProcess()) }

// Start runs main as a new process.
func (m *Machine) Start(name string, main func() (status int)) *Process {
	p := &Process{Name: name, Machine: m, Done: make(chan struct{}), clockError: int64(m.clockError)}
	m.processes = append(m.processes, p)
	if m.off {
		m.off = false
		m.system.wakeConns()
	}
	m.system.spend(2000)
	p.Go(func() {
		defer close(p.Done)
		if status := main(); !p.dead {
			p.Status = status
			p.end()
		}
	})
	return p
}

// Do calls f as a part of the process.
func (p *Process) Do(f func()) {
	current := currentProcess()
	defer func(before unsafe.Pointer) { *current = before }(*current)
	*current = unsafe.Pointer(p)
	f()
}

// Go starts a goroutine in the process.
func (p *Process) Go(f func()) { p.Do(func() { go f() }) }

// Alive is false once the process has returned or was killed.
func (p *Process) Alive() bool { return !p.dead }

// Kill is kill -9: from now on, the process cannot change a file or use the network. Its goroutines cannot be removed,
// so it also gets SIGTERM. Wait for Done before another process needs its file locks.
func (p *Process) Kill() {
	if !p.dead {
		p.Status = Killed
		p.end()
		p.deliver(syscall.SIGTERM)
	}
}

func (p *Process) end() {
	p.dead = true
	p.Machine.processes = slices.DeleteFunc(p.Machine.processes, func(other *Process) bool { return other == p })
	p.Machine.system.closeSockets(p)
}

// Signal sends a signal. It kills a process that has not asked for it.
func (p *Process) Signal(s os.Signal) {
	if !p.deliver(s) {
		p.Kill()
	}
}

func (p *Process) deliver(s os.Signal) (handled bool) {
	for _, h := range p.handlers {
		if slices.Contains(h.signals, s) {
			handled = true
			select {
			case h.channel <- s:
			default:
			}
		}
	}
	return handled
}

// notify implements signal.Notify, and signal.Stop if there are no signals.
func notify(channel chan<- os.Signal, signals []os.Signal) {
	p := Current()
	if len(signals) == 0 {
		p.handlers = slices.DeleteFunc(p.handlers, func(h handler) bool { return h.channel == channel })
	} else if p.handlers = append(p.handlers, handler{channel, signals}); p.dead {
		p.deliver(syscall.SIGTERM)
	}
}

// Pause is SIGSTOP, with SIGCONT after d.
func (p *Process) Pause(d time.Duration) {
	s := p.Machine.system
	p.pausedUntil = s.Time(s.Elapsed() + d).UnixNano()
}

// awaitResume blocks while the calling process is paused.
func (p *Process) awaitResume() {
	if s := p.Machine.system; p.pausedUntil != 0 && p.pausedUntil > s.began.UnixNano()+int64(s.Elapsed()) {
		time.Sleep(time.Nanosecond) // The runtime postpones the timer.
	}
}

// Output collects what each process prints.
type Output struct{}

const outputBytesMax = 1 << 18

// Write implements io.Writer.
func (Output) Write(b []byte) (int, error) {
	p := Current()
	if p.dead {
		return len(b), nil
	}
	if len(p.output) > outputBytesMax {
		p.output = slices.Delete(p.output, 0, outputBytesMax/2)
	}
	unfinished := bytes.LastIndexByte(p.output, '\n') + 1
	p.output = append(p.output, b...)
	for line := range bytes.Lines(p.output[unfinished:]) {
		if s := p.Machine.system; s.Log != nil && line[len(line)-1] == '\n' {
			fmt.Fprintf(s.Log, "%10.3f [%s] %s", s.Elapsed().Seconds(), p.Name, line)
		}
	}
	return len(b), nil
}

// Output returns what the process has printed lately.
func (p *Process) Output() string { return strings.TrimSpace(string(p.output)) }
