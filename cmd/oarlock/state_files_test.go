package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// fixedState is a key-value store whose snapshots have given bytes.
type fixedState struct {
	statemachine.StateMachine
	state []byte
}

func (m fixedState) Snapshot() (statemachine.Snapshot, error) { return m, nil }
func (m fixedState) WriteTo(w io.Writer) (int64, error)       { return bytes.NewReader(m.state).WriteTo(w) }
func (fixedState) Close() error                               { return nil }

// clusterWith runs a server in this process for each machine.
func clusterWith(t *testing.T, machines ...statemachine.StateMachine) *testCluster {
	c := newTestCluster(t, len(machines))
	oarlock(t, "init", c.path).succeeds(t)
	for i, machine := range machines {
		s, err := c.conf.OpenServer(raft.ServerID(i+1), machine, nil)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, s.Close()) })
	}
	oarlock(t, "member", "wait", c.path).succeeds(t)
	return c
}

// saveStatesOnSmallDisk runs `state save` on a new file system. It returns the output, the exit status and the files.
func (c *testCluster) saveStatesOnSmallDisk(kibibytes int) string {
	script := inNamespace(c.t, fmt.Sprintf(`mount -t tmpfs -o size=%dk tmpfs "$0" || exit 9
		"$1" state save "$2" --dir "$0" --json 2>&1; echo "status $?"; ls "$0" | sed 's/.*-server-//' | xargs`, kibibytes))
	out, err := exec.Command(script[0], append(script[1:], c.t.TempDir(), binary, c.path)...).CombinedOutput()
	require.NoError(c.t, err, "%s", out)
	return string(out)
}

func TestTextOfRowsNeverMakesStateSaveFailOnAFullDisk(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := clusterWith(t, kv.New(), kv.New())
	_, err := c.connect().Propose(t.Context(), kv.Put([]byte("key"), make([]byte, 500<<10)))
	require.NoError(t, err)
	dir := t.TempDir()
	require.Equal(t, 2, strings.Count(oarlock(t, "state", "save", c.path, "--dir", dir).succeeds(t), ".txt\n"))
	texts, err := filepath.Glob(filepath.Join(dir, "*.txt"))
	require.NoError(t, err)
	text, err := os.ReadFile(texts[1])
	require.NoError(t, err)
	require.True(t, string(text) == `state["key"] = "`+strings.Repeat(`\x00`, 500<<10)+"\"\n", "%.100s", text)

	// The backups and the states need 2,000 KiB, and so does each text. The first text would fit before the second state.
	out := c.saveStatesOnSmallDisk(3800)
	require.Regexp(t, `warning: the state is saved in \S+-server-2.state, but has no text: .*no space left on device`, out)
	require.Contains(t, out, "status 0\n1.backup 1.state 2.backup 2.state\n")
}

func TestStateSaveFailsIfTheTextOfMessagePackDoesNotFit(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	zeros := append([]byte{0xdc, 0xff, 0xff}, make([]byte, 0xffff)...)
	out := clusterWith(t, fixedState{kv.New(), zeros}).saveStatesOnSmallDisk(500)
	require.Contains(t, out, "no space left on device")
	require.Contains(t, out, "status 1\n1.backup 1.state\n")
}

func TestStateSaveWarnsOfDamagedRowsButNotOfAnotherFormat(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := clusterWith(t, fixedState{kv.New(), []byte("\xc1T\x01damaged")}, fixedState{kv.New(), []byte("another format")})
	dir := t.TempDir()
	e := oarlock(t, "state", "save", c.path, "--dir", dir)
	require.Zero(t, e.code, e.stderr)
	require.Regexp(t, `^warning: .*-server-1.state, but has no text: .*cannot read the types of the tables: unexpected EOF\n$`, e.stderr)
	texts, err := filepath.Glob(filepath.Join(dir, "*.txt"))
	require.NoError(t, err)
	require.Empty(t, texts)
}
