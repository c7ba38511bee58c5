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

// memory overloads a leader and samples its queues and its memory. One follower is down, and one client never
// reads its results. In the second phase, the state machine is also slow.
func memory(f *flag.FlagSet) func(*environment) (report, error) {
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
		t := trial{e: e, phase: time.Duration(*seconds * float64(time.Second)), heap: *heap, mutes: *mutes}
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

// trial is one run of the memory benchmark.
type trial struct {
	e     *environment
	phase time.Duration
	heap  string
	mutes bool

	config  *config.Config
	members []*memberProcess
	storm   *storm
	mute    *mute
}

// memberProcess is a child process of this program that runs one member.
type memberProcess struct {
	id      raft.ServerID
	process *exec.Cmd
	ask     io.WriteCloser
	answers *bufio.Reader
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
	if m.ask, err = m.process.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := m.process.StdoutPipe()
	if err != nil {
		return nil, err
	}
	m.answers = bufio.NewReader(out)
	return m, m.process.Start()
}

// tell sends one line to the member and returns its response.
func (m *memberProcess) tell(line string) (s seen, err error) {
	if _, err := fmt.Fprintln(m.ask, line); err != nil {
		return s, fmt.Errorf("member %d: %w", m.id, err)
	}
	answer, err := m.answers.ReadBytes('\n')
	if err == nil {
		err = json.Unmarshal(answer, &s)
	}
	if err != nil {
		err = fmt.Errorf("member %d: request %s failed: %w", m.id, line, err)
	}
	return s, err
}

// end shuts the member down cleanly, and returns an error if the process fails.
func (m *memberProcess) end() error {
	if err := m.ask.Close(); err != nil {
		return err
	}
	if err := m.process.Wait(); err != nil {
		return fmt.Errorf("member %d: %w", m.id, err)
	}
	return nil
}

func (t *trial) run(bounds func(*config.Config)) (_ report, err error) {
	dir, err := os.MkdirTemp(t.e.dir, "oarlock-bench-")
	if err != nil {
		return report{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if t.config, err = newConfig(dir, bounds); err != nil {
		return report{}, err
	}
	defer func() {
		for _, m := range t.members {
			err = errors.Join(err, m.end())
		}
	}()
	for _, m := range t.config.Members {
		if err := os.MkdirAll(filepath.Dir(t.config.DataDir(m)), 0o700); err != nil {
			return report{}, err
		}
		if err := t.config.Format(m.ID); err != nil {
			return report{}, err
		}
		process, err := startMember(t.config.Path(), m.ID, t.heap)
		if err != nil {
			return report{}, err
		}
		t.members = append(t.members, process)
	}
	if err := preload(t.config); err != nil {
		return report{}, fmt.Errorf("preloading the cluster: %w", err)
	}
	leader, err := t.takeFollowerDown()
	if err != nil {
		return report{}, err
	}
	s, err := t.load(leader)
	if err != nil {
		return report{}, err
	}
	return t.report(s), nil
}

// takeFollowerDown kills one follower and returns the leader.
func (t *trial) takeFollowerDown() (leader *memberProcess, err error) {
	follower := -1
	for i, m := range t.members {
		s, err := m.tell(askRole)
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

// load runs both phases and returns the leader's statistics.
func (t *trial) load(leader *memberProcess) (s seen, err error) {
	if _, err := leader.tell(askWatch); err != nil {
		return s, err
	}
	z := t.config.Sizes
	proposers := 3 * (z.InboxBytesMax + z.UncommittedBytesMax + z.UnappliedBytesMax) / stormBytes
	t.e.say("  server %d leads, one follower is down, %s proposers with commands of 64 KiB, a client that never reads: %t\n", leader.id, count(float64(proposers)), t.mutes)
	if t.storm, err = startStorm(t.config, proposers); err != nil {
		return s, err
	}
	defer func() { err = errors.Join(err, t.storm.end()) }()
	address := t.config.ClientAddresses()[leader.id]
	t.mute = &mute{}
	if t.mutes {
		t.mute = startMute(address, t.config.Cluster)
		defer t.mute.end()
	}
	t.storm.pass(t.e, "storm", t.phase)
	if _, err := leader.tell(askSlow + " " + slowPause.String()); err != nil {
		return s, err
	}
	t.storm.pass(t.e, "with a slow machine", t.phase)
	if s, err = leader.tell(askWatched); err != nil {
		return s, err
	}
	_, err = leader.tell(askSlow + " 0s")
	return s, err
}
