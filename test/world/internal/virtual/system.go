//go:build linux

// Package virtual is an operating system for a test: machines with processes, disks, clocks and a network, all in one
// synctest bubble. Programs run on it unchanged, because overlay.sh makes Go's standard library call into this package.
//
// One seed determines everything, including the order of goroutines. Only one goroutine runs at a time, and none is
// preempted, so this package and its callers need no locks.
//
// Files are real. A power cut loses unsynced contents of files, but never changes to directories. File timestamps come
// from the real clock, so they appear to be in the future.
package virtual

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"syscall"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/oarlock/oarlock/internal/system/sockuser"
)

//go:linkname startRuntime runtime.virtualStart
var startRuntime func(seed uint64)

//go:linkname currentProcess runtime.virtualCurrent
var currentProcess func() *unsafe.Pointer

// Environment lists the environment variables that a program must be started with to call Run. Setting GOGC keeps a
// server from enabling the garbage collector.
var Environment = []string{"GOMAXPROCS=1", "GODEBUG=asyncpreemptoff=1", "GOGC=off"}

// Available reports whether the program was built with the patched standard library from overlay.sh.
func Available() bool { return startRuntime != nil }

// System holds all machines.
type System struct {
	// Log receives the output of all processes, unless it is nil.
	Log io.Writer
	// FileFault, if not nil, is called before a process's file operation, and can return an error to make it fail. The operations
	// are open, write, truncate, mkdir, rename, link and remove. For a write, end is the offset after its last byte.
	FileFault func(op, path string, end int64) error
	// Digest is a hash of the time, the machine and the size of every write to a connection or a file.
	Digest uint32
	// VaryingPort is a port whose responses are left out of Digest, because they describe the real process and so differ
	// between runs. For the same reason, its connections bypass the links.
	VaryingPort int
	// LinkBetween, if not nil, describes the link between two machines. Otherwise all links are fast.
	LinkBetween func(a, b *Machine) Link
	// Subnet begins the address of each machine, and DiskBytes is the size of its disk. Change them only before the first
	// machine exists.
	Subnet    [3]byte
	DiskBytes int64

	dir       string
	began     time.Time
	machines  []*Machine
	listeners map[string]*listener
	conns     []*conn
	addresses int // how many have been assigned
	events    int
	collect   chan struct{}
}

// Machine is one computer.
type Machine struct {
	Name string
	IP   net.IP
	Dir  string // the directory that acts as the machine's disk; other machines can access it too
	// SyncDelay is added to the syncs of the machine's processes, and NetworkDelay to what they send.
	SyncDelay, NetworkDelay time.Duration
	// SyncTime, if not 0, is the normal duration of a sync. LookupTime is that of a lookup of another machine's name.
	SyncTime, LookupTime time.Duration
	// OnSync, if not nil, is called when one of the machine's processes begins a sync.
	OnSync func()

	system       *System
	processes    []*Process
	clockError   time.Duration
	blocked      map[*Machine]int   // by destination: the number of Block calls in effect
	links        map[*Machine]*link // by destination
	lookupFaults int                // the number of FailLookups calls in effect
	off          bool
	disk
}

// Resource limits that kill the test process if it enters a busy loop. No garbage is collected during such a loop, so it
// could exhaust the real machine's memory.
const (
	memoryBytesMax      = 4 << 30
	processorSecondsMax = 600
)

func limit(resource int, most uint64) error {
	return syscall.Setrlimit(resource, &syscall.Rlimit{Cur: most, Max: most})
}

// Run calls test in a new system whose files are in dir. A program may call Run only once, and should exit when test ends.
func Run(t *testing.T, seed uint64, dir string, test func(*System)) {
	if !Available() || runtime.GOMAXPROCS(0) != 1 {
		t.Fatalf("package virtual needs its overlay, and the environment %v", Environment)
	}
	s := &System{dir: dir, listeners: map[string]*listener{}, Subnet: [3]byte{127, 0, 1}, DiskBytes: 64 << 20}
	scratch := filepath.Join(dir, "tmp")
	if err := errors.Join(os.Mkdir(scratch, 0o700), os.Setenv("TMPDIR", scratch)); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(limit(syscall.RLIMIT_DATA, memoryBytesMax), limit(syscall.RLIMIT_CPU, processorSecondsMax)); err != nil {
		t.Fatal(err)
	}
	cryptotest.SetGlobalRandom(t, seed)
	debug.SetGCPercent(-1)
	runtime.GC()
	startRuntime(seed)
	synctest.Test(t, func(*testing.T) {
		time.Sleep(time.Until(time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC))) // Skip ahead, because synctest's clock starts in the year 2000.
		s.began, s.collect = time.Now(), make(chan struct{}, 1)
		hookDial, hookListen, hookNotify = s.dial, s.listen, notify
		hookLookup = s.lookup
		sockuser.Peer = func(_, _ netip.AddrPort) (int, error) { return os.Geteuid(), nil } // All processes have one user.
		s.hookDisks()
		go s.collectGarbage()
		test(s)
	})
}

// collectGarbage runs the collector at moments when it cannot change the order of goroutines.
func (s *System) collectGarbage() {
	for range s.collect {
		synctest.Wait()
		for _, m := range s.machines {
			m.closeSyncedFiles()
		}
		runtime.GC()
	}
}

// eventsPerCollection is the number of events between two garbage collections. It keeps the heap at a few hundred MiB.
// The heap size cannot be the trigger, because it is not deterministic.
const eventsPerCollection = 100_000

// record adds a write to the digest.
func (s *System) record(m *Machine, size int) {
	for _, n := range [...]uint64{uint64(s.Elapsed()), uint64(m.IP[len(m.IP)-1]), uint64(size)} {
		s.Digest = (s.Digest ^ uint32(n) ^ uint32(n>>32)) * 16777619
	}
	s.spend(1)
}

// spend counts events that allocate memory, and triggers a garbage collection after eventsPerCollection of them.
func (s *System) spend(events int) {
	if s.events += events; s.events >= eventsPerCollection {
		s.events = 0
		signal(s.collect)
	}
}

// Elapsed returns the time since the system began. It is the same for all processes.
func (s *System) Elapsed() time.Duration { return time.Since(s.began) }

// Time returns what a correct clock shows when Elapsed returns the given value.
func (s *System) Time(elapsed time.Duration) time.Time { return s.began.Add(elapsed).UTC() }

// NewMachine adds a machine with an empty disk and its own address.
func (s *System) NewMachine(name string) (*Machine, error) {
	ip, err := s.newIP()
	if err != nil {
		return nil, err
	}
	m := &Machine{
		Name: name, IP: ip, Dir: filepath.Join(s.dir, name),
		system: s, blocked: map[*Machine]int{}, links: map[*Machine]*link{}, disk: disk{capacity: s.DiskBytes, used: -1},
	}
	s.machines = append(s.machines, m)
	return m, os.Mkdir(m.Dir, 0o700)
}

func (s *System) newIP() (net.IP, error) {
	if s.addresses >= 254 {
		return nil, errors.New("no address is left for a machine")
	}
	s.addresses++
	return net.IPv4(s.Subnet[0], s.Subnet[1], s.Subnet[2], byte(s.addresses)), nil
}

// SetClockError makes the machine's wall clock run ahead by d.
func (m *Machine) SetClockError(d time.Duration) {
	m.clockError = d
	for _, p := range m.processes {
		p.clockError = int64(d)
	}
}

// CutPower kills the machine's processes, and loses a random part of what they have not synced. Other machines do not see
// its connections close until a process starts here again.
func (m *Machine) CutPower() {
	m.off = true
	for len(m.processes) > 0 {
		m.processes[0].Kill()
	}
	m.loseUnsynced()
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
