package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

const testTimeout = testcluster.Timeout

var testPorts, eventually = testcluster.Ports, testcluster.Retry

// slowElections sets long election timeouts, so that a short stall of the machine causes no election. Tests that depend
// on the leader or the term use it.
func slowElections(c *config.Config) {
	c.Timing.ElectionTimeoutMin, c.Timing.ElectionTimeoutMax = 3*time.Second, 4*time.Second
}

// testCluster holds a configuration, its data directories, and the `oarlock node` processes that run on them.
type testCluster struct {
	t     *testing.T
	conf  *config.Config
	path  string
	nodes map[raft.ServerID]*testNode
}

// testNode is one `oarlock node` process.
type testNode struct {
	t      *testing.T
	cmd    *exec.Cmd
	log    *logBuffer
	exited chan struct{}
}

// logBuffer collects the output of a process. It is safe for concurrent use.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// newTestCluster writes a configuration for n members and applies the edits to it. It neither formats nor starts a
// server.
func newTestCluster(t *testing.T, n int, edits ...func(*config.Config)) *testCluster {
	t.Helper()
	conf, err := config.Generate(n, "data", testPorts(t, n))
	require.NoError(t, err)
	conf.Log.MemtableBytes = 1 << 20 // This also limits how much write-ahead log Pebble preallocates.
	// Many servers share a small machine. With the default timeouts, scheduling delays would cause elections.
	conf.Timing.ElectionTimeoutMin, conf.Timing.ElectionTimeoutMax = time.Second, 1500*time.Millisecond
	for _, edit := range edits {
		edit(conf)
	}
	c := &testCluster{t: t, conf: conf, path: filepath.Join(t.TempDir(), "cluster.toml"), nodes: make(map[raft.ServerID]*testNode)}
	require.NoError(t, conf.Write(c.path))
	t.Cleanup(c.stop)
	return c
}

// startedCluster formats and starts a test cluster, and waits for its leader.
func startedCluster(t *testing.T, n int, edits ...func(*config.Config)) *testCluster {
	t.Helper()
	c := newTestCluster(t, n, edits...)
	oarlock(t, "init", c.path).succeeds(t)
	for _, m := range c.conf.Members {
		c.start(m.ID)
	}
	c.leader()
	return c
}

func (c *testCluster) stop() {
	for _, n := range c.nodes {
		n.kill()
	}
	if c.t.Failed() {
		for id, n := range c.nodes {
			c.t.Logf("log of server %d:\n%s", id, n.log)
		}
	}
}

// start runs a member as a process.
func (c *testCluster) start(id raft.ServerID) *testNode {
	c.t.Helper()
	return c.startWith(id, exec.Command(binary, "node", c.path, strconv.FormatUint(uint64(id), 10)))
}

// startWith starts a member with the given command, which must exec `oarlock node`.
func (c *testCluster) startWith(id raft.ServerID, cmd *exec.Cmd) *testNode {
	c.t.Helper()
	if old := c.nodes[id]; old != nil {
		old.kill()
	}
	c.nodes[id] = runInBackground(c.t, cmd, cmd.Start)
	return c.nodes[id]
}

// runInBackground starts a command with the given function, and collects its output.
func runInBackground(t *testing.T, cmd *exec.Cmd, start func() error) *testNode {
	t.Helper()
	n := &testNode{t: t, cmd: cmd, log: new(logBuffer), exited: make(chan struct{})}
	cmd.Env, cmd.Stdout, cmd.Stderr = cleanEnvironment(), n.log, n.log
	require.NoError(t, start())
	go func() {
		_ = cmd.Wait() // ProcessState holds the result.
		close(n.exited)
	}()
	return n
}

// hasExited reports whether the process has ended.
func (n *testNode) hasExited() bool {
	select {
	case <-n.exited:
		return true
	default:
		return false
	}
}

// kill sends SIGKILL and waits for the process to exit. The process may have exited already.
func (n *testNode) kill() {
	_ = n.cmd.Process.Kill()
	<-n.exited
}

// terminate sends SIGTERM and returns the exit code.
func (n *testNode) terminate() int {
	n.t.Helper()
	require.NoError(n.t, n.cmd.Process.Signal(syscall.SIGTERM))
	return n.awaitExit()
}

// awaitExit waits for the process to exit, and returns its exit status.
func (n *testNode) awaitExit() int {
	n.t.Helper()
	select {
	case <-n.exited:
	case <-time.After(testTimeout):
		require.Fail(n.t, "the node still runs", "%s", n.log)
	}
	return n.cmd.ProcessState.ExitCode()
}

// awaitLog waits until the process has written the given text.
func (n *testNode) awaitLog(words string) {
	n.t.Helper()
	eventually(n.t, "the server's log says: "+words, func() error {
		if !strings.Contains(n.log.String(), words) {
			return fmt.Errorf("it says:\n%s", n.log)
		}
		return nil
	})
}

func (c *testCluster) member(id raft.ServerID) config.Member {
	c.t.Helper()
	m, err := c.conf.Member(id)
	require.NoError(c.t, err)
	return m
}

// dataDir returns a member's data directory.
func (c *testCluster) dataDir(id raft.ServerID) string { return c.conf.DataDir(c.member(id)) }

// status returns the status of one server.
func (c *testCluster) status(id raft.ServerID) (client.Status, error) {
	return inspectCluster(c.conf).Ask(c.conf.ClientAddresses()[id], raft.DefaultGroup, testTimeout/4)
}

// group returns one server's status of the default group.
func (c *testCluster) group(id raft.ServerID) (client.GroupStatus, error) {
	status, err := c.status(id)
	if err != nil {
		return client.GroupStatus{}, err
	}
	for _, g := range status.Groups {
		if g.Group == raft.DefaultGroup {
			return g, nil
		}
	}
	return client.GroupStatus{}, errors.New("it has no such group")
}

// leader waits until a server is leader, and returns its id.
func (c *testCluster) leader() (leader raft.ServerID) {
	c.t.Helper()
	eventually(c.t, "a server leads", func() error {
		var all error
		for _, m := range c.conf.Members {
			g, err := c.group(m.ID)
			if err == nil && g.Role == raft.RoleLeader.String() {
				leader = m.ID
				return nil
			}
			all = errors.Join(all, fmt.Errorf("server %d: %s %w", m.ID, g.Role, err))
		}
		return all
	})
	return leader
}

// followers returns all members except the leader.
func (c *testCluster) followers() (all []raft.ServerID) {
	leader := c.leader()
	for _, m := range c.conf.Members {
		if m.ID != leader {
			all = append(all, m.ID)
		}
	}
	return all
}

// awaitCaughtUp waits until server id has applied the entries that the server like has committed.
func (c *testCluster) awaitCaughtUp(id, like raft.ServerID) {
	c.t.Helper()
	want, err := c.group(like)
	require.NoError(c.t, err)
	eventually(c.t, fmt.Sprintf("server %d has caught up with server %d", id, like), func() error {
		g, err := c.group(id)
		if err == nil && g.Applied < want.Commit {
			err = fmt.Errorf("applied %d of %d", g.Applied, want.Commit)
		}
		return err
	})
}

// connect returns a client that knows all members.
func (c *testCluster) connect(edits ...func(*client.Options)) *client.Client {
	c.t.Helper()
	o := client.Options{Addresses: c.conf.ClientAddresses(), Cluster: c.conf.Cluster}
	for _, edit := range edits {
		edit(&o)
	}
	cl, err := client.New(o)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { require.NoError(c.t, cl.Close()) })
	return cl
}

// onlyServer returns a client option that restricts the client to one member.
func onlyServer(m config.Member) func(*client.Options) {
	return func(o *client.Options) {
		o.Addresses, o.Servers, o.Sessionless = nil, []string{m.Address}, true
	}
}

// ackedWrites holds the keys and values of acknowledged writes.
type ackedWrites map[string]string

// write puts keys with values of at least size bytes, and records them in p.
func (c *testCluster) write(cl *client.Client, p ackedWrites, prefix string, keys, size int) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), testTimeout)
	defer cancel()
	for i := range keys {
		key := fmt.Sprintf("%s/%d", prefix, i)
		value := fmt.Sprintf("%s is %d of %d ", key, i, keys)
		value += strings.Repeat("x", max(0, size-len(value)))
		_, err := cl.Propose(ctx, kv.Put([]byte(key), []byte(value)))
		require.NoError(c.t, err)
		p[key] = value
	}
}

// requireKept checks that every acknowledged write can be read.
func (c *testCluster) requireKept(cl *client.Client, p ackedWrites) {
	c.t.Helper()
	require.NotEmpty(c.t, p)
	ctx, cancel := context.WithTimeout(c.t.Context(), testTimeout)
	defer cancel()
	for key, want := range p {
		result, err := cl.Query(ctx, kv.Get([]byte(key)))
		require.NoError(c.t, err, key)
		value, found, err := kv.DecodeGet(result)
		require.NoError(c.t, err, key)
		require.True(c.t, found, "%s is lost", key)
		require.Equal(c.t, want, string(value))
	}
}

// statusNotes runs `oarlock status`, and returns each server's NOTE column and the exit status.
func (c *testCluster) statusNotes() (notes map[string]string, code int) {
	c.t.Helper()
	e := oarlock(c.t, "status", c.path, "--timeout", "30s")
	servers, _, _ := strings.Cut(e.stdout, "\n\n") // without a leader, a table of elections follows
	lines := strings.Split(strings.TrimSpace(servers), "\n")
	require.Len(c.t, lines, 1+len(c.conf.Members), "%s%s", e.stdout, e.stderr)
	column := strings.Index(lines[0], "NOTE")
	require.Positive(c.t, column, e.stdout)
	notes = make(map[string]string)
	for _, l := range lines[1:] {
		id, _, _ := strings.Cut(l, " ")
		notes[id] = strings.TrimSpace(l[min(column, len(l)):])
	}
	return notes, e.code
}

// reformat deletes a member's data and formats it as an initial member again. `oarlock init` refuses this mistake, but
// a program can make it.
func (c *testCluster) reformat(id raft.ServerID) {
	c.t.Helper()
	require.NoError(c.t, os.RemoveAll(c.dataDir(id)))
	require.NoError(c.t, c.conf.Format(id))
}

// flipBit changes one bit of a file.
func flipBit(t *testing.T, path string, offset int64) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	require.NoError(t, err)
	defer f.Close()
	b := make([]byte, 1)
	_, err = f.ReadAt(b, offset)
	require.NoError(t, err)
	b[0] ^= 1
	_, err = f.WriteAt(b, offset)
	require.NoError(t, err)
}

func formatID(id raft.ServerID) string { return fmt.Sprint(uint64(id)) }
