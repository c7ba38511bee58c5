package main

import (
	"context"
	enc "encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// clockCounter counts commands. If it is faulty, it adds the time at one command of 10,000.
type clockCounter struct {
	state             [2]uint64 // the number of commands, and the sum of the times
	faulty            bool
	readAt, readIndex atomic.Int64 // of the first reading of the clock
}

func (m *clockCounter) Apply(e statemachine.Entry) []byte {
	m.state[0]++
	if m.faulty && m.state[0]%10_000 == 0 {
		now := time.Now().UnixNano()
		m.state[1] += uint64(now)
		m.readAt.CompareAndSwap(0, now)
		m.readIndex.CompareAndSwap(0, int64(e.Index))
	}
	return nil
}

func (m *clockCounter) Query([]byte) ([]byte, error) { return nil, nil }
func (m *clockCounter) StateHash() uint64            { return m.state[0] ^ m.state[1]<<20 }
func (m *clockCounter) Restore(r io.Reader) error    { return enc.Read(r, enc.BigEndian, &m.state) }

func (m *clockCounter) Snapshot() (statemachine.Snapshot, error) {
	state, err := enc.Append(nil, enc.BigEndian, m.state)
	return statemachine.Encoded(state), err
}

func TestVerifySaysWhatItHasCompared(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	type unhashed struct{ statemachine.StateMachine }
	for compared, machines := range map[comparison][]statemachine.StateMachine{
		"states":    {&clockCounter{}, &clockCounter{}},
		"snapshots": {unhashed{&clockCounter{}}, unhashed{&clockCounter{}}},
		"":          {unhashed{&clockCounter{}}, unhashed{&clockCounter{state: [2]uint64{7}}}},
		"nothing":   {&clockCounter{}},
	} {
		t.Run(string(compared), func(t *testing.T) {
			t.Parallel()
			c := newTestCluster(t, len(machines))
			oarlock(t, "init", c.path).succeeds(t)
			for i, machine := range machines {
				s, err := c.conf.OpenServer(raft.ServerID(i+1), machine, nil)
				require.NoError(t, err)
				defer func() { require.NoError(t, s.Close()) }()
			}
			oarlock(t, "member", "wait", c.path).succeeds(t)
			_, err := c.connect().Propose(t.Context(), []byte("count"))
			require.NoError(t, err)
			if compared == "" {
				unequal := oarlock(t, "verify", c.path)
				unequal.fails(t, exitNoResult, "not every member was compared")
				require.Contains(t, unequal.stdout, "not_compared: its state machine has no state hash, and its snapshot differs")
				oarlock(t, "status", c.path).succeeds(t)
				return
			}
			require.Contains(t, oarlock(t, "verify", c.path).succeeds(t), ": agrees\n  "+comparisonTexts[compared]+"\n")
			require.Regexp(t, `"agrees": ?true,\s*"compared": ?"`+string(compared), oarlock(t, "verify", c.path, "--json").succeeds(t))
		})
	}
}

func TestReplicaThatReadsTheClockIsReportedSavedAndReplaced(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 3)
	oarlock(t, "init", c.path).succeeds(t)
	faulty := &clockCounter{faulty: true}
	for i, machine := range []*clockCounter{{}, {}, faulty} {
		s, err := c.conf.OpenServer(raft.ServerID(i+1), machine, nil)
		require.NoError(t, err)
		defer func() { require.NoError(t, s.Close()) }()
	}
	oarlock(t, "member", "wait", c.path).succeeds(t)
	oarlock(t, "verify", c.path).succeeds(t)

	cl := c.connect()
	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	for range 64 {
		load.Go(func() {
			for ctx.Err() == nil {
				_, _ = cl.Propose(ctx, []byte("+")) // Only the load matters here.
				if faulty.readAt.Load() != 0 {
					clock.Sleep(ctx, 50*time.Millisecond) // to save the test machine's processors
				}
			}
		})
	}
	var found client.Difference
	eventually(t, "server 3 is quarantined", func() error {
		g, err := c.group(3)
		at := slices.IndexFunc(g.Checks.Differences, func(d client.Difference) bool { return d.Kind == client.DifferenceState })
		if at < 0 || !g.Checks.Quarantined {
			return errors.Join(err, fmt.Errorf("%+v", g.Checks))
		}
		found = g.Checks.Differences[at]
		return nil
	})
	t.Logf("reported after %v: %s", time.Since(time.Unix(0, faulty.readAt.Load())), found.Text)
	stop()
	load.Wait()
	require.Equal(t, []raft.ServerID{3}, found.Servers)
	require.LessOrEqual(t, int64(found.First), faulty.readIndex.Load())
	require.GreaterOrEqual(t, int64(found.Last), faulty.readIndex.Load())

	e := oarlock(t, "verify", c.path)
	require.Equal(t, exitFailed, e.code, e.stderr)
	require.Contains(t, e.stdout, "server 3: differs, quarantined")
	dir := t.TempDir()
	saved := decoded[[]object](t, oarlock(t, "state", "save", c.path, "--dir", dir, "--json"))
	require.Equal(t, "differs", saved[2]["outcome"])
	require.FileExists(t, saved[2]["file"].(string))
	require.Contains(t, c.memberStates()[3], ", quarantined")
	require.NotContains(t, c.memberStates()[2], "quarantined")
	confirm := "--confirm=" + c.conf.Cluster.String()
	e = oarlock(t, "state", "release", c.path, "9", confirm)
	e.fails(t, exitFailed, "quarantine: the cluster has no server 9")
	require.NotContains(t, e.stdout+e.stderr, "serve its own state")
	require.Contains(t, oarlock(t, "state", "release", c.path, "2", confirm).succeeds(t), "was not quarantined")
	require.Contains(t, oarlock(t, "state", "release", c.path, "3", confirm).succeeds(t), "was released")
	require.Equal(t, false, decoded[object](t, oarlock(t, "state", "release", c.path, "2", confirm, "--json"))["was_quarantined"])
	c.makeLeader(1)
	oarlock(t, "state", "replace", c.path, "1").fails(t, exitFailed, "rejected: server 1 is the leader")
	require.True(t, decoded[struct{ Check checkView }](t, oarlock(t, "state", "replace", c.path, "3", "--json")).Check.Agrees)
	oarlock(t, "verify", c.path).succeeds(t)
	require.Len(t, decoded[[]object](t, oarlock(t, "state", "save", c.path, "--dir", dir, "--replaced", "3", "--json")), 1)
	files, err := filepath.Glob(filepath.Join(dir, "*.backup"))
	require.NoError(t, err)
	require.Len(t, files, 4)
	for i, file := range files { // Servers 1, 2 and 3, and then the replaced state of server 3.
		oarlock(t, "backup", "--check", file).succeeds(t)
		state, err := os.ReadFile(strings.TrimSuffix(file, ".backup") + ".state")
		require.NoError(t, err)
		require.Len(t, state, 16)
		require.Equal(t, i >= 2, enc.BigEndian.Uint64(state[8:]) != 0, "whether %s has read the clock", file)
	}
}
