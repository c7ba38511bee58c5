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

// Process is a virtual process: the goroutine that runs its main function, and all goroutines and timers that descend
// from that goroutine.
type Process struct {
	pausedUntil, clockError int64 // The patched Go runtime (overlay.sh) reads these two fields.

	Name    string
	Machine *Machine
	// Done is closed when the process's main function has returned. Status then holds the exit status, or Killed.
	Done   chan struct{}
	Status int
	// EndedAt is the System's elapsed time at which the process returned or was killed.
	EndedAt time.Duration
	// Syncs are the syncs that the process has begun, in order.
	Syncs []Sync
	// OnLine, if not nil, is called with each line that the process prints.
	OnLine func(line string)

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

// Current returns the process of the calling goroutine. It returns nil for the test's own goroutines, which faults do not affect.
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

// Do calls f on the current goroutine, which belongs to process p during the call.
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

// Kill simulates kill -9: the process can no longer change files or use the network. Goroutines cannot be killed, so Kill
// also sends SIGTERM to make them exit. Wait for Done before starting a process that needs the same file locks.
func (p *Process) Kill() {
	if !p.dead {
		p.Status = Killed
		p.end()
		p.deliver(syscall.SIGTERM)
	}
}

func (p *Process) end() {
	p.dead, p.EndedAt = true, p.Machine.system.Elapsed()
	p.Machine.processes = slices.DeleteFunc(p.Machine.processes, func(other *Process) bool { return other == p })
	p.Machine.system.closeSockets(p)
}

// Signal sends a signal to the process. If the process has not registered for it with signal.Notify, the process is killed.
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

// notify implements signal.Notify. With an empty list of signals, it implements signal.Stop.
func notify(channel chan<- os.Signal, signals []os.Signal) {
	p := Current()
	if len(signals) == 0 {
		p.handlers = slices.DeleteFunc(p.handlers, func(h handler) bool { return h.channel == channel })
		return
	}
	p.handlers = append(p.handlers, handler{channel, signals})
	if p.dead {
		p.deliver(syscall.SIGTERM)
	}
}

// Pause suspends the process for d, like SIGSTOP followed by SIGCONT.
func (p *Process) Pause(d time.Duration) {
	s := p.Machine.system
	p.pausedUntil = s.Time(s.Elapsed() + d).UnixNano()
}

// awaitResume blocks while the calling process is paused.
func (p *Process) awaitResume() {
	if s := p.Machine.system; p.pausedUntil != 0 && p.pausedUntil > s.began.UnixNano()+int64(s.Elapsed()) {
		time.Sleep(time.Nanosecond) // The patched runtime delays this timer until the pause ends.
	}
}

// Output is an io.Writer that appends to the output of the calling goroutine's process.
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
		if line[len(line)-1] != '\n' {
			break
		}
		if s := p.Machine.system; s.Log != nil {
			fmt.Fprintf(s.Log, "%10.3f [%s] %s", s.Elapsed().Seconds(), p.Name, line)
		}
		if p.OnLine != nil {
			p.OnLine(string(line))
		}
	}
	return len(b), nil
}

// Output returns what the process has printed lately.
func (p *Process) Output() string { return strings.TrimSpace(string(p.output)) }
