package replicatest_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/replica/replicatest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// listMachine is a state machine that records every command.
type listMachine struct{ commands []string }

func (l *listMachine) Apply(e statemachine.Entry) []byte {
	l.commands = append(l.commands, string(e.Command))
	return fmt.Append(nil, len(l.commands))
}

func (l *listMachine) Query([]byte) ([]byte, error) {
	return []byte(strings.Join(l.commands, " ")), nil
}

type stringImage string

func (i stringImage) WriteTo(w io.Writer) (int64, error) {
	n, err := io.WriteString(w, string(i))
	return int64(n), err
}

func (i stringImage) Close() error { return nil }

func (l *listMachine) Snapshot() (statemachine.Snapshot, error) {
	return stringImage(strings.Join(l.commands, "\n")), nil
}

func (l *listMachine) Restore(r io.Reader) error {
	b, err := io.ReadAll(r)
	l.commands = nil
	if len(b) > 0 {
		l.commands = strings.Split(string(b), "\n")
	}
	return err
}

type completionFunc func([]byte, error)

// Complete implements server.Completion.
func (f completionFunc) Complete(result []byte, err error) { f(result, err) }

// runScenario runs a cluster with a lossy network, crashes and restarts, and such a small snapshot threshold that
// snapshots are constantly taken and fetched. After the faults end, every acknowledged command must be present.
func runScenario(t *testing.T, seed uint64) (trace []string, executed []string) {
	t.Helper()
	w := replicatest.New(seed)
	w.Loss = 0.05
	logs, files := make([]*memlog.Log, 3), make([]*persistentlog.Files, 3)
	machines, members := make([]*listMachine, 3), make([]*replicatest.Member, 3)
	var initialMembers []raft.Member
	for k := range 3 {
		id := raft.ServerID(k + 1)
		initialMembers = append(initialMembers, raft.Member{ID: id, Address: fmt.Sprint(id)})
		logs[k] = memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: id, Store: raft.StoreID{byte(id)}})
		var err error
		files[k], err = persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
		require.NoError(t, err)
		defer func() { require.NoError(t, files[k].Close()) }()
	}
	start := func(k int) {
		var err error
		machines[k] = new(listMachine)
		members[k], err = w.Start(replicatest.Options{
			Config: replica.Config{
				Log: logs[k], Snapshots: files[k], Seed: seed + uint64(k), TailBytesMax: 3000,
			},
			Group: replica.GroupOptions{
				ID: 1, StateMachine: machines[k], Founders: initialMembers, SnapshotLogBytes: 2000, SnapshotKeepBytes: 500,
			},
		})
		require.NoError(t, err)
	}
	for k := range 3 {
		start(k)
	}
	answered := make(map[string]bool)
	refused := make(map[string]bool)
	for k := range 360 {
		w.Run(20 * time.Millisecond)
		command := fmt.Sprintf("%d%0100d", k, 0)
		members[k%3].Propose(replica.Proposal{Group: 1, Kind: raft.KindCommand, Command: []byte(command)}, completionFunc(func(_ []byte, err error) {
			switch {
			case err == nil:
				answered[command] = true
			case !errors.Is(err, server.ErrUnknown):
				refused[command] = true
			}
		}))
		switch victim := (k / 60) % 3; k % 60 {
		case 10:
			logs[victim] = logs[victim].CrashCopy(seed)
			w.Stop(raft.ServerID(victim + 1))
		case 50:
			start(victim)
		}
	}
	w.Loss = 0
	w.Run(10 * time.Second)
	for k := range 3 {
		require.NoError(t, members[k].Replica().Err())
		require.Equal(t, machines[0].commands, machines[k].commands, "server %d", k+1)
	}
	require.Greater(t, len(answered), 20)
	for command := range answered {
		require.Equal(t, 1, countOccurrences(machines[0].commands, command), command)
	}
	for command := range refused {
		require.NotContains(t, machines[0].commands, command)
	}
	return w.Trace(), machines[0].commands
}

func countOccurrences(all []string, one string) (n int) {
	for _, s := range all {
		if s == one {
			n++
		}
	}
	return n
}

func TestSameSeedReproducesTheRun(t *testing.T) {
	first, executed := runScenario(t, 7)
	again, executedAgain := runScenario(t, 7)
	require.Equal(t, executed, executedAgain)
	for k := range min(len(first), len(again)) {
		require.Equal(t, first[k], again[k], "line %d", k)
	}
	require.Len(t, again, len(first))
	other, _ := runScenario(t, 8)
	require.False(t, slices.Equal(first, other), "another seed is another run")
}

func TestAcknowledgedCommandsSurviveAnyOrderOfJobs(t *testing.T) {
	seeds := 12
	if testing.Short() {
		seeds = 3
	}
	fetched := false
	for seed := 0; seed < seeds || !fetched && seed < 12; seed++ { // Not every run fetches a snapshot.
		trace, _ := runScenario(t, uint64(100+seed))
		fetched = fetched || slices.ContainsFunc(trace, func(line string) bool { return bytes.Contains([]byte(line), []byte("FetchJob")) })
	}
	require.True(t, fetched, "no run ever fetched a snapshot")
}
