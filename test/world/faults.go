//go:build linux

package world

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// A fault is a failure that can be injected into one server, the archiver or the archive's storage. Its begin function
// starts it, and returns a function that ends it.
type fault struct {
	name  string
	begin func(w *world, s *server, length time.Duration) (end func())
}

var faults = []fault{
	{"kill", restartAfter((*world).kill)},
	{"power cut", restartAfter((*world).cutPower)},
	{"shutdown", restartAfter((*world).stop)},
	{"pause", func(_ *world, s *server, length time.Duration) func() {
		s.process.Pause(length)
		return func() {}
	}},
	{"isolation", func(w *world, s *server, _ time.Duration) func() {
		others := w.machinesBut(s)
		return separate(s.machine, pick(w, others, append(others, w.operator, w.storage, w.service.process.Machine))...)
	}},
	{"partition", func(w *world, s *server, _ time.Duration) func() { return separate(s.machine, w.someMachinesBut(s)...) }},
	{"no sending", func(w *world, s *server, _ time.Duration) func() { return s.machine.Block(w.someMachinesBut(s)...) }},
	{"no receiving", func(w *world, s *server, _ time.Duration) func() { return blockTo(s.machine, w.someMachinesBut(s)...) }},
	{"reset", func(_ *world, s *server, _ time.Duration) func() {
		s.machine.ResetConnections()
		return s.machine.ResetConnections
	}},
	{"delay", func(w *world, s *server, _ time.Duration) func() {
		s.machine.NetworkDelay = w.upTo(time.Second)
		return func() { s.machine.NetworkDelay = 0 }
	}},
	{"slow disk", func(w *world, s *server, length time.Duration) func() {
		s.machine.SyncDelay = w.upTo(length)
		return func() { s.machine.SyncDelay = 0 }
	}},
	{"full disk", (*world).fillDisk},
	{"wrong clock", (*world).setClockWrong},
	{"lost archiver", func(w *world, _ *server, _ time.Duration) func() {
		if w.cluster.archiver == nil {
			return func() {}
		}
		w.killArchiver()
		return w.startArchiver
	}},
	{"failing destination", func(w *world, _ *server, _ time.Duration) func() {
		return w.failFiles(func(_, path string, _ int64) bool { return strings.HasPrefix(path, w.storage.Dir) })
	}},
}

// failingLookups is a further fault of clusters with host names.
var failingLookups = fault{"failing lookups", func(w *world, s *server, _ time.Duration) func() {
	m := pick(w, s.machine, s.machine, w.operator, w.storage, w.service.process.Machine)
	m.ResetConnections()
	return m.FailLookups()
}}

func restartAfter(end func(*world, ...*server)) func(*world, *server, time.Duration) func() {
	return func(w *world, s *server, _ time.Duration) func() {
		end(w, s)
		return func() { w.start(s) }
	}
}

func (w *world) machinesBut(s *server) (machines []*virtual.Machine) {
	for _, other := range without(w.cluster.servers, s) {
		machines = append(machines, other.machine)
	}
	return slices.Clip(machines)
}

func (w *world) someMachinesBut(s *server) []*virtual.Machine {
	all := shuffled(w, append(w.machinesBut(s), w.operator, w.service.process.Machine))
	return all[:1+w.random.IntN(len(all))]
}

func blockTo(m *virtual.Machine, senders ...*virtual.Machine) (end func()) {
	var ends []func()
	for _, sender := range senders {
		ends = append(ends, sender.Block(m))
	}
	return func() {
		for _, end := range ends {
			end()
		}
	}
}

func separate(m *virtual.Machine, others ...*virtual.Machine) (end func()) {
	out, in := m.Block(others...), blockTo(m, others...)
	return func() { out(); in() }
}

// failFiles injects EIO into the file operations for which fails returns true, until end is called. The operator's
// commands are not affected.
func (w *world) failFiles(fails func(op, path string, end int64) bool) (end func()) {
	w.FileFault = func(op, path string, end int64) error {
		if virtual.Current().Machine != w.operator && fails(op, path, end) {
			return syscall.EIO
		}
		return nil
	}
	return func() { w.FileFault = nil }
}

// fillDisk fills the disk of s until end is called. The server must keep running, unless its state machine has a database
// on that disk, or may not have created its store or its reserve yet.
func (w *world) fillDisk(s *server, _ time.Duration) (end func()) {
	w.hadFullDisk = true
	empty := s.machine.FillDisk(w.random.Int64N(pick[int64](w, 1, 1<<16)))
	s.mayEnd = w.onDisk || w.hasRowsOnDisk(s) || s.arriving || w.Elapsed()-s.started < time.Second && !s.hasReserve()
	return func() {
		empty()
		if s.mayEnd {
			time.Sleep(15 * time.Second) // longer than timing.close_timeout
			w.kill(s)
			w.start(s)
		}
	}
}

func (s *server) hasReserve() bool {
	info, err := os.Stat(filepath.Join(s.dir(), "log", "reserve.1"))
	return err == nil && info.Size() > 0
}

// setClockWrong shifts the wall clock of s until end is called. It excludes the fault's period from point-in-time
// restores, both in true and in shifted time.
func (w *world) setClockWrong(s *server, length time.Duration) (end func()) {
	by, now := pick(w, -8*time.Hour, -time.Minute, time.Minute, 8*time.Hour), w.Elapsed()
	const margin = 5 * time.Second
	w.dubious = append(w.dubious, period{now - margin, now + length + margin}, period{now + by - margin, now + by + length + margin})
	w.crossed = append(w.crossed, period{now + min(by, 0) - margin, now + max(by, 0) + length + margin})
	if by < 0 {
		w.behind = append(w.behind, w.dubious[len(w.dubious)-1])
	}
	s.machine.SetClockError(by)
	return func() { s.machine.SetClockError(0) }
}

// injectFault injects a random fault into a random server, and returns when the fault is over.
func (w *world) injectFault() { w.hit(pick(w, w.cluster.servers...)) }

func (w *world) hit(s *server) {
	if w.faultless || s.faulty || s.process == nil {
		return
	}
	f, length := pick(w, w.faults...), w.between(0, pick(w, 200*time.Millisecond, 3*time.Second, 15*time.Second))
	w.logf("  fault: %s of server %v for %v", f.name, s, length.Round(time.Millisecond))
	defer w.disturbArchive()()
	s.faulty = true
	w.service.stir()
	time.Sleep(w.upTo(100 * time.Millisecond))
	end := f.begin(w, s, length)
	time.Sleep(length)
	end()
	w.service.stir()
	s.faulty = false
}

// overlapFaults injects several faults at once.
func (w *world) overlapFaults() {
	if w.replaceAfter > 0 {
		defer w.requireNoLoss(w.settledLayout())
	}
	var injecting sync.WaitGroup
	for range 1 + w.random.IntN(5) {
		injecting.Go(w.injectFault)
		time.Sleep(w.upTo(5 * time.Second))
	}
	injecting.Wait()
}

// cutAllPower cuts the power of all servers, and boots them in random order. A read while some are still down may fail,
// but must not return stale data.
func (w *world) cutAllPower() {
	defer w.disturbArchive()()
	w.service.stir()
	time.Sleep(w.upTo(time.Second))
	w.cutPower(w.cluster.servers...)
	order := shuffled(w, w.cluster.servers)
	first := 1 + w.random.IntN(len(order))
	w.boot(order[:first], order[first:])
}

func (w *world) boot(early, late []*server) {
	w.logf("  booting %v before %v", early, late)
	w.start(early...)
	time.Sleep(w.between(0, 30*time.Second))
	w.readWhatAnswers()
	for _, s := range late {
		w.start(s)
		time.Sleep(w.upTo(5 * time.Second))
	}
}

func (w *world) readWhatAnswers() {
	if k, err := w.connect(w.cluster, serviceName); err == nil {
		defer k.close()
		began := w.Elapsed()
		s, _ := k.read(5 * time.Second) // Groups without a majority do not answer.
		w.observe(s, began, w.Elapsed(), "a read while servers are missing")
	}
}

// standStill stops all servers, clients and the archiver for up to four days of virtual time, and then restarts them. The
// wait costs no processor time.
func (w *world) standStill() {
	defer w.disturbArchive()()
	w.stopClients()
	pick(w, w.stop, w.cutPower)(w.cluster.servers...)
	length := w.between(0, pick(w, 3*time.Hour, 96*time.Hour))
	w.logf("  standing still for %v", length)
	w.excused = append(w.excused, period{w.Elapsed() - 31*time.Second, w.Elapsed() + length + 10*time.Second})
	time.Sleep(length)
	booted := w.Elapsed()
	w.start(w.cluster.servers...)
	w.startClients()
	if hasArchive(w.shape) && length > w.fullInterval() {
		w.allow(90 * time.Second)
		if w.lastFullBackup().Before(w.Time(booted)) {
			w.fail(ruleProgress, "an overdue full backup is not taken", w.lastFullBackup())
		}
	}
}
