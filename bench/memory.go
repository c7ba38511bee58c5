package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// memoryBenchmark overloads a leader and samples its queues and its memory. One follower is down, and one client never
// reads its results. In the second phase, the state machine is also slow.
func memoryBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	seconds := f.Float64("seconds", 10, "duration of each phase (normal, then slow state machine), in seconds")
	bound := f.Int("bound", 16, "size limit of each per-group queue, in MiB; server-wide limits are four times as large")
	defaults := f.Bool("default-bounds", false, "use the default queue limits (the clients then need gigabytes of memory)")
	mutes := f.Bool("mute", true, "add a client that never reads its results")
	heap := f.String("heap", "", "write peak heap profiles to this path, with the server id appended")
	return func(e *environment) (report, error) {
		if *seconds <= 0 || *bound < 8 {
			return report{}, fmt.Errorf("-seconds (%g) must be positive, and -bound (%d) must be at least 8",
				*seconds, *bound)
		}
		t := memoryTrial{env: e, phaseDuration: time.Duration(*seconds * float64(time.Second)), heapProfile: *heap, withStalledReader: *mutes}
		return t.run(func(c *config.Config) {
			if *defaults {
				return
			}
			size := *bound << 20
			z := &c.Sizes
			z.InboxBytesMax, z.UncommittedBytesMax, z.UnappliedBytesMax, z.TailBytesMax = size, size, size, size
			z.InboxServerBytesMax, z.UncommittedServerBytesMax, z.UnappliedServerBytesMax = 4*size, 4*size, 4*size
			z.InflightBytesMax = max(size/2, z.FrameBytesMax)
		})
	}
}

// slowPause is the execution time of a command in the second phase.
const slowPause = 2 * time.Millisecond

// memoryTrial is one run of the memory benchmark.
type memoryTrial struct {
	env               *environment
	phaseDuration     time.Duration
	heapProfile       string
	withStalledReader bool

	config        *config.Config
	members       []*memberProcess
	overload      *overload
	stalledReader *stalledReader
}

// memberProcess is a child process of this program that runs one member.
type memberProcess struct {
	id      raft.ServerID
	process *exec.Cmd
	stdin   io.WriteCloser
	stdout  *bufio.Reader
}

func startMember(path string, id raft.ServerID, heap string) (*memberProcess, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	m := &memberProcess{id: id, process: exec.Command(self, memberCommand, path, strconv.FormatUint(uint64(id), 10))}
	m.process.Stderr = os.Stderr
	if heap != "" {
		m.process.Env = append(os.Environ(), fmt.Sprintf("OARLOCK_BENCH_HEAP=%s.%d", heap, id))
	}
	if m.stdin, err = m.process.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := m.process.StdoutPipe()
	if err != nil {
		return nil, err
	}
	m.stdout = bufio.NewReader(out)
	return m, m.process.Start()
}

// request sends one line to the member and returns its response.
func (m *memberProcess) request(line string) (s memberStats, err error) {
	if _, err := fmt.Fprintln(m.stdin, line); err != nil {
		return s, fmt.Errorf("member %d: %w", m.id, err)
	}
	answer, err := m.stdout.ReadBytes('\n')
	if err == nil {
		err = json.Unmarshal(answer, &s)
	}
	if err != nil {
		err = fmt.Errorf("member %d: request %s failed: %w", m.id, line, err)
	}
	return s, err
}

// close shuts the member down cleanly, and returns an error if the process fails.
func (m *memberProcess) close() error {
	if err := m.stdin.Close(); err != nil {
		return err
	}
	if err := m.process.Wait(); err != nil {
		return fmt.Errorf("member %d: %w", m.id, err)
	}
	return nil
}

func (t *memoryTrial) run(bounds func(*config.Config)) (_ report, err error) {
	dir, err := os.MkdirTemp(t.env.dir, "oarlock-bench-")
	if err != nil {
		return report{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if t.config, err = newConfig(dir, bounds); err != nil {
		return report{}, err
	}
	defer func() {
		for _, m := range t.members {
			err = errors.Join(err, m.close())
		}
	}()
	for _, m := range t.config.Members {
		if err := os.MkdirAll(filepath.Dir(t.config.DataDir(m)), 0o700); err != nil {
			return report{}, err
		}
		if err := t.config.Format(m.ID); err != nil {
			return report{}, err
		}
		process, err := startMember(t.config.Path(), m.ID, t.heapProfile)
		if err != nil {
			return report{}, err
		}
		t.members = append(t.members, process)
	}
	if err := preload(t.config); err != nil {
		return report{}, fmt.Errorf("preloading the cluster: %w", err)
	}
	leader, err := t.killFollower()
	if err != nil {
		return report{}, err
	}
	s, err := t.runPhases(leader)
	if err != nil {
		return report{}, err
	}
	return t.report(s), nil
}

// killFollower kills one follower and returns the leader.
func (t *memoryTrial) killFollower() (leader *memberProcess, err error) {
	follower := -1
	for i, m := range t.members {
		s, err := m.request(requestRole)
		switch {
		case err != nil:
			return nil, err
		case s.Role == raft.RoleLeader.String():
			leader = m
		default:
			follower = i
		}
	}
	if leader == nil || follower < 0 {
		return nil, errors.New("the cluster unexpectedly lost its leader")
	}
	down := t.members[follower]
	t.members = append(t.members[:follower], t.members[follower+1:]...)
	if err := down.process.Process.Kill(); err != nil {
		return nil, err
	}
	_ = down.process.Wait() // Wait only reports the kill.
	return leader, nil
}

// runPhases runs both phases and returns the leader's statistics.
func (t *memoryTrial) runPhases(leader *memberProcess) (s memberStats, err error) {
	if _, err := leader.request(requestStartSampling); err != nil {
		return s, err
	}
	z := t.config.Sizes
	proposers := 3 * (z.InboxBytesMax + z.UncommittedBytesMax + z.UnappliedBytesMax) / overloadCommandBytes
	t.env.logf("  server %d leads, one follower is down, %s proposers with commands of 64 KiB, a client that never reads: %t\n", leader.id, formatCount(float64(proposers)), t.withStalledReader)
	if t.overload, err = startOverload(t.config, proposers); err != nil {
		return s, err
	}
	defer func() { err = errors.Join(err, t.overload.stop()) }()
	address := t.config.ClientAddresses()[leader.id]
	t.stalledReader = &stalledReader{}
	if t.withStalledReader {
		t.stalledReader = startStalledReader(address, t.config.Cluster)
		defer t.stalledReader.stop()
	}
	t.overload.runFor(t.env, "storm", t.phaseDuration)
	if _, err := leader.request(requestSlowDown + " " + slowPause.String()); err != nil {
		return s, err
	}
	t.overload.runFor(t.env, "with a slow machine", t.phaseDuration)
	if s, err = leader.request(requestStopSampling); err != nil {
		return s, err
	}
	_, err = leader.request(requestSlowDown + " 0s")
	return s, err
}
