package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/oarlock/oarlock/internal/costs"
)

// usage holds the kernel's counters for some processes.
type usage struct {
	cpu                      time.Duration
	transfers                int64 // system calls of the read and write families
	switches                 int64 // context switches of the threads that still exist
	residentBytes, peakBytes int64
	waitsForDisk             bool
}

func (u *usage) add(before, after usage) {
	u.cpu += after.cpu - before.cpu
	u.transfers += after.transfers - before.transfers
	u.switches += after.switches - before.switches
	u.peakBytes = after.peakBytes
}

// meter reads counters, and keeps the first error. A process that has ended is an error.
type meter struct{ err error }

func (m *meter) check(p *process, err error) {
	if err != nil && m.err == nil {
		m.err = p.failure(fmt.Errorf("read its counters: %w", err))
	}
}

func (m *meter) cpu(all processes) (sum time.Duration) {
	for _, p := range all {
		var used unix.Timespec
		clock := int32(^p.command.Process.Pid<<3 | 2) // as from clock_getcpuclockid; /proc counts in steps of 10 ms
		m.check(p, unix.ClockGettime(clock, &used))
		sum += time.Duration(used.Nano())
	}
	return sum
}

// field returns the number after a label at the start of a line.
func (m *meter) field(p *process, text []byte, label string) (n int64) {
	_, rest, _ := strings.Cut(string(text), "\n"+label)
	if _, err := fmt.Sscan(rest, &n); err != nil {
		m.check(p, fmt.Errorf("%s %w", label, err))
	}
	return n
}

func (m *meter) usage(all processes) usage {
	u := usage{cpu: m.cpu(all)}
	for _, p := range all {
		dir := fmt.Sprint("/proc/", p.command.Process.Pid)
		calls, callsErr := os.ReadFile(dir + "/io")
		status, statusErr := os.ReadFile(dir + "/status")
		threads, threadsErr := os.ReadDir(dir + "/task")
		m.check(p, cmp.Or(callsErr, statusErr, threadsErr))
		u.transfers += m.field(p, calls, "syscr:") + m.field(p, calls, "syscw:")
		u.residentBytes += m.field(p, status, "VmRSS:") << 10
		u.peakBytes += m.field(p, status, "VmHWM:") << 10
		for _, thread := range threads {
			if status, err := os.ReadFile(dir + "/task/" + thread.Name() + "/status"); err == nil { // A thread may end at any time.
				u.switches += m.field(p, status, "voluntary_ctxt_switches:") + m.field(p, status, "nonvoluntary_ctxt_switches:")
				u.waitsForDisk = u.waitsForDisk || strings.Contains(string(status), "\nState:\tD")
			}
		}
	}
	return u
}

// settle returns when the processes have used less than a fifth of a core for one window and do not wait for the disk,
// or after the limit, with a warning.
func (m *meter) settle(all processes, window, limit time.Duration) {
	for began := time.Now(); m.err == nil; {
		if time.Since(began) >= limit {
			fmt.Printf("warning: %s is still busy after %s, which disturbs the next measurement\n", all[0].name, limit)
			return
		}
		before := m.cpu(all)
		time.Sleep(window)
		if m.cpu(all)-before < window/5 && !m.usage(all).waitsForDisk {
			return
		}
	}
}

var errNoProfile = errors.New("no such profile")

func (t *trial) fetchProfile(p *process, route string) ([]byte, error) {
	request, err := http.NewRequestWithContext(t.ctx, http.MethodGet, "http://"+p.pprof+"/debug/pprof/"+route, nil)
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	body, err := io.ReadAll(response.Body)
	if response.StatusCode == http.StatusNotFound {
		err = fmt.Errorf("%s of %s: %w", route, p.name, errNoProfile)
	} else if response.StatusCode != http.StatusOK {
		err = fmt.Errorf("profile of %s: %s: %s", p.name, response.Status, body)
	}
	return body, errors.Join(err, response.Body.Close())
}

// work holds the counters of Go programs. A counter that a program does not have is 0.
type work struct{ Allocs, Turns, Messages, HandOffs int64 }

func workOf(c costs.Counts) work {
	return work{Turns: int64(c.Turns), Messages: int64(c.Messages), HandOffs: int64(c.HandOffs)}
}

func (w *work) add(weight int64, other work) {
	w.Allocs += weight * other.Allocs
	w.Turns += weight * other.Turns
	w.Messages += weight * other.Messages
	w.HandOffs += weight * other.HandOffs
}

// fetchWork reads the counters of a process that serves profiles.
func (t *trial) fetchWork(m *meter, p *process) (w work) {
	text, err := t.fetchProfile(p, "costs")
	if err == nil {
		err = json.Unmarshal(text, &w)
	}
	if !errors.Is(err, errNoProfile) { // Earlier releases have only the allocations.
		m.check(p, err)
	}
	text, err = t.fetchProfile(p, "heap?debug=1")
	m.check(p, err)
	w.Allocs = m.field(p, text, "# Mallocs =")
	return w
}

// countServerWork runs the rounds, and sets serverWork of each cluster whose servers serve profiles.
func (t *trial) countServerWork(clusters []*cluster, rounds func() error) error {
	var m meter
	count := func(allocsWeight, weight int64) {
		for _, c := range clusters {
			for _, p := range c.servers {
				if p.pprof != "" {
					w := t.fetchWork(&m, p)
					c.serverWork.Allocs += allocsWeight * w.Allocs
					w.Allocs = 0
					c.serverWork.add(weight, w)
				}
			}
		}
	}
	// A reading allocates too, so the allocations are (third - second) - (second - first).
	count(1, 0)
	count(-2, -1)
	err := rounds()
	count(1, 1)
	return cmp.Or(m.err, err)
}

// profile runs work. With -profile, it records the given length of CPU time from each process that serves profiles.
func (t *trial) profile(length time.Duration, call string, work func() error) error {
	if t.profiles == "" {
		return work()
	}
	if err := os.MkdirAll(t.profiles, 0o755); err != nil {
		return err
	}
	save := func(route, suffix string) error {
		return inParallel(len(t.running), func(i int) error {
			p := t.running[i]
			if p.pprof == "" {
				return nil
			}
			body, err := t.fetchProfile(p, route)
			if err != nil {
				return err
			}
			return os.WriteFile(filepath.Join(t.profiles, strings.Join(strings.Fields(t.name+" "+call+" "+p.name), "-")+suffix), body, 0o644)
		})
	}
	saved := make(chan error, 1)
	go func() { saved <- save(fmt.Sprint("profile?seconds=", max(1, int(length.Seconds()))), ".cpu") }()
	return errors.Join(work(), <-saved, save("allocs", ".allocs"))
}
