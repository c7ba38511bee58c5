package server_test

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// slowSyncFiles takes the time of three syncs for each snapshot and record.
type slowSyncFiles struct {
	*spoilableFiles
	sync time.Duration
}

func (f slowSyncFiles) Create(meta raft.SnapshotMeta) (persistentlog.SnapshotWriter, error) {
	time.Sleep(3 * f.sync)
	return f.spoilableFiles.Create(meta)
}

func (f slowSyncFiles) WriteRecord(group raft.GroupID, name string, value []byte) error {
	time.Sleep(3 * f.sync)
	return f.spoilableFiles.WriteRecord(group, name, value)
}

// lockedTill takes its snapshots under a lock that all groups share, as Python does.
type lockedTill struct {
	till
	lock chan struct{}
	cost time.Duration
}

func (m *lockedTill) Snapshot() (statemachine.Snapshot, error) {
	if m.state.Sales > 0 {
		m.lock <- struct{}{}
		time.Sleep(m.cost)
		<-m.lock
	}
	return m.till.Snapshot()
}

func TestCloseTakesTheSnapshotsThatFitAndWarnsOfTheOthers(t *testing.T) {
	type load struct {
		groups     int
		cost, sync time.Duration
		fits       bool
	}
	loads := []load{
		{1, 4 * time.Second, 0, true},
		{5, 0, 500 * time.Millisecond, true},
		{1, 12 * time.Second, 0, false},
		{8, 4 * time.Second, 0, false},
		{2, 0, 2 * time.Second, false},
	}
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 4 {
		loads = append(loads, load{1 + random.IntN(12), time.Duration(random.Int64N(3e9)), time.Duration(random.Int64N(8e8)), false})
	}
	for _, l := range loads {
		inBubble(t, func(t *testing.T) {
			var log bytes.Buffer
			c, lock := newGroupCluster(t, 1, l.groups, server.GroupOptions{}), make(chan struct{}, 1)
			m := c.members[0]
			c.machineOf = func(*member, raft.GroupID) statemachine.StateMachine { return &lockedTill{lock: lock, cost: l.cost} }
			c.wrap = func(m *member, o *server.Options) {
				o.Log, o.Snapshots = slowLog{o.Log, l.sync}, slowSyncFiles{c.stores[m.id], l.sync}
				o.Logger = slog.New(slog.NewTextHandler(&log, nil))
			}
			c.startAll()
			time.Sleep(time.Minute)
			applied := map[raft.GroupID]raft.Index{}
			for id := raft.GroupID(1); int(id) <= l.groups; id++ {
				c.write(id, 1, 16)
				require.NoError(t, m.server.TakeSnapshot(t.Context(), id))
				c.write(id, 1, 16)
				st, _ := m.server.GroupStatus(id)
				applied[id] = st.Commit
				time.Sleep(time.Minute) // Otherwise the next group's sync waits for that of this group's seal, and seems slow.
			}
			m.stop()
			complete := true
			for id, index := range applied {
				stored, err := m.log.Load(id)
				require.NoError(t, err)
				complete = complete && stored.Snapshot.Index >= index
			}
			require.True(t, complete || !l.fits, "%+v", l)
			require.Equal(t, !complete, strings.Contains(log.String(), "no time for the last snapshot"), "%+v", l)
		})
	}
}

// hookedReports calls a function before it stores the report of a backup.
type hookedReports struct {
	*persistentlog.Files
	before func() error
}

func (f hookedReports) WriteRecord(group raft.GroupID, name string, value []byte) error {
	if name == "last_backup" {
		if err := f.before(); err != nil {
			return err
		}
	}
	return f.Files.WriteRecord(group, name, value)
}

// slowToSnapshot is a program whose snapshots take a while, so that a server keeps running after the call of Close.
func slowToSnapshot(d time.Duration) *levelProgram {
	return &levelProgram{release: releaseOne, onSnapshot: func() error {
		time.Sleep(d)
		return nil
	}}
}

func TestClosingServerStoresTheReportOfAClient(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, slowToSnapshot(3*time.Second).runOn)
		c.start().propose("backed up")
		reporter := newBackupClient(c)
		info, err := reporter.Backup(t.Context(), io.Discard, client.BackupOptions{})
		require.NoError(t, err)
		c.propose("in the last snapshot")
		reported := make(chan error, 1)
		time.AfterFunc(2*time.Second, func() { reported <- reporter.RecordBackup(t.Context(), info) })
		c.members[0].stop()
		require.NoError(t, <-reported)
		c.members[0].start()
		c.leader()
		require.EqualValues(t, info.Last, c.members[0].status().BackedUp)
	})
}

func TestReportOfAnotherServerDoesNotOutlastClose(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		// The snapshot of Close is long enough for the other servers to repeat their report.
		c := newCluster(t, 3, slowToSnapshot(15*time.Second).runOn)
		closing := c.members[0]
		var isClosing, hasRestarted atomic.Bool
		c.options = func(o *server.Options) {
			o.CloseTimeout = 30 * time.Second
			if o.Log == persistentlog.PersistentLog(closing.log) && !hasRestarted.Load() {
				o.Snapshots = hookedReports{closing.files, func() error {
					if isClosing.Load() {
						time.Sleep(time.Minute) // as behind the reports of many groups, on a slow disk
					}
					return errors.New("this server misses the report")
				}}
			}
		}
		c.start().propose("backed up")
		reporter := newBackupClient(c)
		info, err := reporter.Backup(t.Context(), io.Discard, client.BackupOptions{})
		require.NoError(t, err)
		require.NoError(t, reporter.RecordBackup(t.Context(), info))
		c.propose("in the last snapshot")
		c.awaitSameState()
		isClosing.Store(true)
		closing.stop() // This fails the test if Close times out.

		hasRestarted.Store(true)
		closing.start()
		time.Sleep(time.Minute)
		require.EqualValues(t, info.Last, closing.status().BackedUp, "the other servers repeat the report")
	})
}
