package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// promisedCommit is the version whose servers every later one works with.
const promisedCommit = "8894f79"

// promisedBinary returns the command of that version. A test in a copy without that history is skipped.
func promisedBinary(t *testing.T) string {
	t.Helper()
	git, err := exec.LookPath("git")
	if err != nil {
		t.Skipf("the old version is taken from the history, and git is not here: %v", err)
	}
	if out, err := exec.Command(git, "cat-file", "-e", promisedCommit+"^{commit}").CombinedOutput(); err != nil {
		t.Skipf("the old version, commit %s, is not in this history (shallow? `git fetch --unshallow`): %s",
			promisedCommit, bytes.TrimSpace(out))
	}
	path, err := buildPromised()
	require.NoError(t, err, "building commit %s", promisedCommit)
	return path
}

// buildPromised builds that command once for all tests, outside the repository.
var buildPromised = sync.OnceValues(func() (path string, err error) {
	source := filepath.Join(filepath.Dir(binary), promisedCommit)
	if err := os.Mkdir(source, 0o700); err != nil {
		return "", err
	}
	path = filepath.Join(source, "oarlock-"+promisedCommit)
	for _, step := range []struct {
		dir  string
		args []string
	}{
		{filepath.Join("..", ".."), []string{"git", "archive", "--format=tar", "--output", filepath.Join(source, "source.tar"), promisedCommit}},
		{source, []string{"tar", "-xf", "source.tar"}},
		// With today's versions of the dependencies, Go does not compile them a second time. Those that define formats
		// keep the versions that were released.
		{filepath.Join("..", ".."), []string{"cp", "go.mod", "go.sum", source}},
		{source, []string{
			"go", "mod", "edit",
			"-require=github.com/cockroachdb/pebble/v2@v2.1.7", "-require=github.com/vmihailenco/msgpack/v5@v5.4.1",
		}},
		{source, []string{"go", "build", "-mod=mod", "-o", path, "./cmd/oarlock"}},
	} {
		c := exec.Command(step.args[0], step.args[1:]...)
		c.Dir = step.dir
		if out, err := c.CombinedOutput(); err != nil {
			return "", fmt.Errorf("%q: %w: %s", step.args, err, out)
		}
	}
	return path, nil
})

// mixedCluster has servers of two versions, under load that notices any call that fails.
type mixedCluster struct {
	*testCluster
	old  string
	load *demoLoad
}

// startAs runs a server by the command of a version.
func (m *mixedCluster) startAs(id raft.ServerID, version string) {
	m.t.Helper()
	m.startBy(id, exec.Command(version, "node", m.path, word(id)))
	m.answers(id)
}

// becomes restarts a server as another version, in good order, and waits until it has caught up.
func (m *mixedCluster) becomes(id raft.ServerID, version string) {
	m.t.Helper()
	m.t.Logf("server %d becomes %s", id, filepath.Base(version))
	code := m.nodes[id].terminate()
	require.Zero(m.t, code, "%s", m.nodes[id].log)
	m.startAs(id, version)
	m.caughtUp(id, m.leader())
	m.goOn(m.load)
}

// everyoneLeads has each server lead for a while, and the commands of both versions used under it.
func (m *mixedCluster) everyoneLeads() {
	m.t.Helper()
	for _, member := range m.conf.Members {
		oarlock(m.t, "leader", "transfer", m.path, word(member.ID)).succeeds(m.t)
		m.goOn(m.load)
		for _, version := range []string{m.old, binary} {
			runToEnd(m.t, nil, version, "kv", "put", "upgrade", version, "--config", m.path).succeeds(m.t)
			got := runToEnd(m.t, nil, version, "kv", "get", "upgrade", "--config", m.path).succeeds(m.t)
			require.Contains(m.t, got, version)
		}
	}
	for _, version := range []string{m.old, binary} {
		runToEnd(m.t, nil, version, "status", m.path).succeeds(m.t)
		runToEnd(m.t, nil, version, "member", "list", m.path).succeeds(m.t)
	}
}

// grows adds a server of one version by the commands of the other, has it lead, and takes it out again. It gets a
// snapshot first, because the log does not reach back.
func (m *mixedCluster) grows(id raft.ServerID, version, command string) {
	m.t.Helper()
	m.t.Logf("server %d comes as %s and goes", id, filepath.Base(version))
	before, err := os.ReadFile(m.path)
	require.NoError(m.t, err)
	by := func(args ...string) { m.t.Helper(); runToEnd(m.t, nil, command, args...).succeeds(m.t) }
	leader := m.leader()
	by("join", m.path, word(id), "--address", fmt.Sprintf("127.0.0.1:%d", testPorts(m.t, 1)))
	m.reload()
	m.startAs(id, version)
	by("member", "add", m.path, word(id))
	m.caughtUp(id, leader)
	require.NotEmpty(m.t, m.snapshots(id), "it came without a snapshot")
	by("leader", "transfer", m.path, word(id))
	m.goOn(m.load)
	by("leader", "transfer", m.path, word(leader))
	by("member", "remove", m.path, word(id))
	m.goOn(m.load)
	m.nodes[id].kill()
	delete(m.nodes, id)
	require.NoError(m.t, os.WriteFile(m.path, before, 0o600))
	m.reload()
}

// Each server in turn is replaced by the new version, while clients write. In every mixture servers of both versions
// lead, a server of either version joins by a snapshot, and the commands of both versions work. The first server goes
// back once, as it does where an operator has doubts.
func TestServersOfTheOldVersionAreUpgradedOneByOneUnderLoad(t *testing.T) {
	t.Parallel()
	old := promisedBinary(t)
	c := newTestCluster(t, 3)
	port := c.member(1).Address[len("127.0.0.1:"):]
	require.NoError(t, os.Remove(c.path))
	runToEnd(t, nil, old, "init", c.path, "--port", port).succeeds(t)
	text, err := os.ReadFile(c.path)
	require.NoError(t, err)
	set := strings.NewReplacer(
		`# election_timeout_min = "300ms"`, `election_timeout_min = "1s"`,
		`# election_timeout_max = "600ms"`, `election_timeout_max = "1.5s"`,
		`# log_bytes = "256 MiB"`, `log_bytes = "32 KiB"`, `# keep_bytes = "1 GiB"`, `keep_bytes = "4 KiB"`,
		`# memtable_bytes = "64 MiB"`, `memtable_bytes = "1 MiB"`,
	)
	require.NoError(t, os.WriteFile(c.path, []byte(set.Replace(string(text))), 0o600))
	c.reload()
	m := &mixedCluster{testCluster: c, old: old}
	for id := raft.ServerID(1); id <= 3; id++ {
		m.startAs(id, old)
	}
	m.leader()
	var kept func()
	m.load, kept = m.testCluster.load(m.connect())

	m.becomes(1, binary)
	m.everyoneLeads()
	m.grows(4, binary, old)
	m.becomes(1, old)
	m.becomes(1, binary)
	m.becomes(2, binary)
	m.everyoneLeads()
	m.grows(5, old, binary)
	m.becomes(3, binary)
	m.everyoneLeads()
	kept()
	m.sameStates()
}
