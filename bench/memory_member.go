package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"runtime/metrics"
	"runtime/pprof"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// memberCommand is the subcommand that runs one member. The member reads one request per line, and responds with a line
// of JSON. Each member has its own process, so that its memory can be measured separately.
const memberCommand = "member"

// These are the requests that a member process accepts.
const (
	requestRole          = "role"    // report the current role
	requestStartSampling = "watch"   // release free memory, record the idle memory, and start sampling
	requestSlowDown      = "slow"    // set the execution time of a command
	requestStopSampling  = "watched" // stop sampling and report the statistics
)

// queueStats describes one bounded queue. Sampled is the peak among the samples. Counted is the exact peak, which the
// queue records itself.
type queueStats struct {
	Name             string
	Max              int64
	Sampled, Counted int64
	Refused          uint64
}

// memberStats is the response of a member process.
type memberStats struct {
	Role       string
	Led        int // number of samples in which the member was leader
	Samples    int
	Queues     []queueStats
	Idle, Peak int64 // resident memory
	Live       int64 // largest live heap after a garbage collection
	Outside    int64 // peak resident memory outside the Go runtime, such as Pebble's memtables and cache
	Commands   uint64
	HeapPeak   int64 // resident memory when the last heap profile was written
}

// slowMachine is the key-value store with an adjustable delay.
type slowMachine struct {
	*kv.Machine
	pause atomic.Int64 // delay per command, in nanoseconds
}

func (s *slowMachine) ApplyBatch(entries []statemachine.Entry, results [][]byte) {
	for i := range entries {
		time.Sleep(time.Duration(s.pause.Load()))
		s.Machine.ApplyBatch(entries[i:i+1], results[i:i+1])
	}
}

// sampler periodically records the status of a server.
type sampler struct {
	server      *config.Server
	heapProfile string // path for a profile of the heap at its peak; empty disables the profile
	stop        chan struct{}
	stopped     chan error
	stats       memberStats
}

// sampleInterval is the time between two samples. The queues also record their own peaks, which sampling could miss.
const sampleInterval = 2 * time.Millisecond

func runMember(args []string) error {
	if len(args) < 2 {
		return errors.New("this subcommand is internal; run the memory benchmark instead")
	}
	c, err := config.Load(args[0])
	if err != nil {
		return err
	}
	id, err := strconv.ParseUint(args[1], 10, 64)
	if err != nil {
		return err
	}
	config.OwnProcess() // `oarlock node` uses the same runtime settings.
	machine := &slowMachine{Machine: kv.New()}
	s, err := c.OpenServer(raft.ServerID(id), machine, nil)
	if err != nil {
		return err
	}
	w := &sampler{server: s, heapProfile: os.Getenv("OARLOCK_BENCH_HEAP")}
	lines, answers := bufio.NewScanner(os.Stdin), json.NewEncoder(os.Stdout)
	for err == nil && lines.Scan() {
		err = w.handleRequest(lines.Text(), machine)
		if err == nil {
			err = answers.Encode(w.stats)
		}
	}
	return errors.Join(err, lines.Err(), s.Err(), s.Close())
}

func (w *sampler) handleRequest(line string, machine *slowMachine) error {
	word, rest, _ := strings.Cut(line, " ")
	switch word {
	case requestRole:
		st, _ := w.server.GroupStatus(raft.DefaultGroup)
		w.stats.Role = st.Role.String()
	case requestSlowDown:
		pause, err := time.ParseDuration(rest)
		machine.pause.Store(int64(pause))
		return err
	case requestStartSampling:
		debug.FreeOSMemory()
		// Writing 5 resets the kernel's record of the peak resident memory (proc(5), clear_refs).
		if err := os.WriteFile("/proc/self/clear_refs", []byte("5"), 0); err != nil {
			return err
		}
		idle, err := memoryField("VmRSS:")
		w.stats.Idle = idle
		w.stop, w.stopped = make(chan struct{}), make(chan error, 1)
		go func() { w.stopped <- w.run() }()
		return err
	case requestStopSampling:
		close(w.stop)
		err := <-w.stopped
		w.stats.Peak, _ = memoryField("VmHWM:")
		return err
	default:
		return fmt.Errorf("unknown request %q to a member process", line)
	}
	return nil
}

func (w *sampler) run() error {
	ticker := time.NewTicker(sampleInterval)
	defer ticker.Stop()
	for {
		select {
		case <-w.stop:
			return nil
		case <-ticker.C:
		}
		w.addSample(w.server.Status())
		if w.heapProfile == "" {
			continue
		}
		if rss, err := memoryField("VmRSS:"); err != nil || rss < w.stats.HeapPeak*9/8 {
			continue
		} else if w.stats.HeapPeak = rss; rss > w.stats.Idle*2 {
			if err := writeHeap(w.heapProfile); err != nil {
				return err
			}
		}
	}
}

func writeHeap(path string) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(pprof.WriteHeapProfile(file), file.Close())
}

// addSample adds one status to the statistics.
func (w *sampler) addSample(st server.Status) {
	now := func(name string, b server.BoundStatus) queueStats {
		return queueStats{Name: name, Max: b.BytesMax, Sampled: b.Bytes, Counted: b.BytesPeak, Refused: b.Refused}
	}
	g := st.Groups[0]
	samples := []queueStats{
		now("inbox", g.Inbox), now("uncommitted", g.Uncommitted), now("unapplied", g.Unapplied),
		now("inbox, all groups", st.Inbox), now("uncommitted, all groups", st.Uncommitted), now("unapplied, all groups", st.Unapplied),
		{Name: "tail (recent blocks)", Max: st.TailBytesMax, Sampled: st.TailBytes, Counted: st.TailBytes},
		{Name: "queues to peers", Max: st.Transport.QueuedBytesMax, Sampled: st.Transport.QueuedBytes, Counted: st.Transport.QueuedBytes},
	}
	w.stats.Samples++
	if g.Role == raft.RoleLeader {
		w.stats.Led++
	}
	w.stats.Commands = g.Commands
	live, outside := goMemory()
	w.stats.Live, w.stats.Outside = max(w.stats.Live, live), max(w.stats.Outside, outside)
	if w.stats.Queues == nil {
		w.stats.Queues = samples
		return
	}
	for i, s := range samples {
		q := &w.stats.Queues[i]
		q.Sampled, q.Counted, q.Refused = max(q.Sampled, s.Sampled), max(q.Counted, s.Counted), s.Refused
		q.Max = max(q.Max, s.Max)
	}
}

// goMemory returns the live heap after the last garbage collection, and the resident memory outside the Go runtime.
func goMemory() (live, outside int64) {
	s := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(s)
	rss, err := memoryField("RssAnon:")
	if err != nil {
		return int64(s[0].Value.Uint64()), 0
	}
	return int64(s[0].Value.Uint64()), rss - int64(s[1].Value.Uint64()-s[2].Value.Uint64())
}

// memoryField returns a field of /proc/self/status, in bytes.
func memoryField(name string) (int64, error) { return processMemoryField("self", name) }

// processMemoryField returns a field of a process's status file in /proc, in bytes.
func processMemoryField(process, name string) (int64, error) {
	text, err := os.ReadFile(filepath.Join("/proc", process, "status"))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, name); ok {
			kib, err := strconv.ParseInt(strings.TrimSpace(strings.TrimSuffix(strings.TrimSpace(rest), "kB")), 10, 64)
			return kib << 10, err
		}
	}
	return 0, fmt.Errorf("/proc/%s/status has no %s", process, name)
}
