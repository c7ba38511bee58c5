package replica

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

// stub satisfies the state machine, transport and snapshot interfaces, for tests that call none of their methods.
type stub struct {
	statemachine.StateMachine
	transport.Transport
	persistentlog.Snapshots
}

func newTestReplica(t *testing.T) *Replica {
	log := memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: 1, Store: raft.StoreID{1}})
	shared, err := NewShared(Config{Log: log, Snapshots: stub{}, Transport: stub{}})
	require.NoError(t, err)
	r, err := New(shared, GroupOptions{ID: 1, StateMachine: stub{}, Founders: []raft.Member{{ID: 1, Address: "one"}}}, time.Hour)
	require.NoError(t, err)
	return r
}

// makeBlock returns a block of count entries that continues a log with the given chain hash.
func makeBlock(first raft.Index, count uint32, term raft.Term, chain uint64) raft.Block {
	buf := make([]byte, raft.BlockHeaderSize)
	for range count {
		buf = raft.AppendEntry(buf, []byte("x"))
	}
	return raft.NewBlock(raft.BlockMeta{Group: 1, First: first, Count: count, Term: term, Kind: raft.KindCommand, Chain: chain}, buf)
}

// startSave makes the replica start a save of blocks, and returns the job without running it.
func (r *Replica) startSave(t *testing.T, seq raft.SaveSeq, blocks ...raft.Block) *SaveJob {
	r.saves.startJob(&raft.Actions{Save: raft.Save{Seq: seq, Blocks: blocks}})
	require.NoError(t, r.Err())
	return r.work.Jobs[len(r.work.Jobs)-1].(*SaveJob)
}

func TestReplacedEntriesDoNotCountAsSaved(t *testing.T) {
	for _, when := range []string{"before the cut", "after the cut"} {
		r := newTestReplica(t)
		old := makeBlock(1, 9, 1, 0)
		one := r.startSave(t, 1, old)
		require.EqualValues(t, 1, r.tail.SavedEnd, "it is on its way")
		if when == "before the cut" {
			r.saves.finishJob(time.Hour, one)
			require.EqualValues(t, 10, r.tail.SavedEnd)
		}
		two := r.startSave(t, 2, makeBlock(5, 3, 2, old.Clip(1, 5).ChainAfter()))
		if when == "after the cut" {
			r.saves.finishJob(time.Hour, one)
		}
		require.EqualValues(t, 5, r.tail.SavedEnd, "what is on disk from 5 on is not this log: %s", when)
		r.saves.finishJob(time.Hour, two)
		require.EqualValues(t, 8, r.tail.SavedEnd)
	}
}

func TestReadIsDispatchedOnlyAfterItsEntries(t *testing.T) {
	r := newTestReplica(t)
	r.work.reset()
	answered := 0
	done := callbackCompletion(func() { answered++ })
	r.reads.confirmed = []readBatch{{index: 5, queries: []Query{{BarrierOnly: true, Done: done}}}}
	r.nextToApply, r.applied = 5, 4
	r.reads.dispatch()
	require.Len(t, r.reads.confirmed, 1)
	require.Empty(t, r.work.Jobs)
	require.Zero(t, answered)
	r.nextToApply = 6 // the entry is dispatched but not yet executed
	r.reads.dispatch()
	require.Empty(t, r.reads.confirmed)
	require.Zero(t, answered)
	require.Len(t, r.work.Jobs, 1, "the read is queued behind the entry")
	r.reads.confirmed = []readBatch{{index: 5, queries: []Query{{BarrierOnly: true, Done: done}}}}
	r.applied = 5
	r.reads.dispatch()
	require.Equal(t, 1, answered)
}

type callbackCompletion func()

// Complete implements Completion.
func (f callbackCompletion) Complete([]byte, error) { f() }

// fakeSnapshots is a snapshot store with a fixed list. It records which snapshots are removed.
type fakeSnapshots struct {
	persistentlog.Snapshots
	list    []raft.SnapshotMeta
	damaged []raft.Index
	removed []raft.Index
}

func (s *fakeSnapshots) Open(meta raft.SnapshotMeta, _ int64) (io.ReadCloser, error) {
	if slices.Contains(s.damaged, meta.Index) {
		return io.NopCloser(iotest.ErrReader(fmt.Errorf("%w: snapshot at %d", persistentlog.ErrDamaged, meta.Index))), nil
	}
	return io.NopCloser(strings.NewReader("state")), nil
}

func (s *fakeSnapshots) List(raft.GroupID) ([]raft.SnapshotMeta, error) { return s.list, nil }

func (s *fakeSnapshots) Remove(meta raft.SnapshotMeta) error {
	s.removed = append(s.removed, meta.Index)
	return nil
}

// compactionRecorder is a log that records the argument of Compact.
type compactionRecorder struct {
	persistentlog.PersistentLog
	through raft.Index
}

func (c *compactionRecorder) Compact(_ raft.GroupID, through raft.Index) error {
	c.through = through
	return nil
}

func TestCompactionStopsAtTheOlderOfTwoSnapshots(t *testing.T) {
	for _, c := range []struct {
		name             string
		list             []raft.Index
		damaged          []raft.Index
		upTo             raft.Index
		through          raft.Index
		removed, offered []raft.Index
	}{
		{"two", []raft.Index{60, 40}, nil, 1000, 40, nil, nil},
		{"one", []raft.Index{60}, nil, 1000, 0, nil, nil},
		{"more", []raft.Index{60, 40, 20, 10}, nil, 1000, 40, []raft.Index{20, 10}, nil},
		{"a file that no pointer names is none of the two, and stays", []raft.Index{90, 60, 40, 20}, nil, 1000, 40, []raft.Index{20}, nil},
		{"what is kept begins at 30", []raft.Index{60, 40, 20}, nil, 29, 29, []raft.Index{20}, nil},
		{"a damaged one is none of the two", []raft.Index{60, 50, 40, 20}, []raft.Index{50}, 1000, 40, []raft.Index{50, 20}, nil},
		{"all older ones are damaged: nothing goes", []raft.Index{60, 50, 40}, []raft.Index{50, 40}, 1000, 0, nil, nil},
		{"another one of the same entry is none of the two, and stays", []raft.Index{60, 60, 40, 20}, nil, 1000, 40, []raft.Index{20}, nil},
		{"two of the same entry are one", []raft.Index{60, 60}, nil, 1000, 0, nil, nil},
		{"all of it is kept", []raft.Index{60, 40}, nil, 0, 0, nil, nil},
		{"a follower fetches 20", []raft.Index{60, 40, 20, 10}, nil, 20, 20, []raft.Index{10}, []raft.Index{20, 60}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, l := &fakeSnapshots{damaged: c.damaged}, new(compactionRecorder)
			for _, index := range c.list {
				s.list = append(s.list, raft.SnapshotMeta{Group: 1, Index: index})
			}
			j := &CompactJob{ctx: t.Context(), log: l, snapshots: s, group: 1, compaction: compaction{newest: 60, limit: c.upTo, offered: c.offered}}
			require.True(t, j.Step())
			require.NoError(t, j.Err())
			require.Equal(t, c.through, l.through)
			require.Equal(t, c.through, j.compactedThrough)
			require.Equal(t, c.removed, s.removed)
			require.Equal(t, len(c.damaged) > 0, errors.Is(j.retryableErr, persistentlog.ErrDamaged), "the damage is reported")
		})
	}
}

// If two snapshots are installed before the initial restore has begun, compaction must not remove the file that the
// restore needs (sim seed 3300, with slow restores).
func TestNoCompactionRunsBeforeTheInitialRestore(t *testing.T) {
	r := newTestReplica(t)
	compacts := func() (count int) {
		for _, j := range r.work.Jobs {
			if _, ok := j.(*CompactJob); ok {
				count++
			}
		}
		return count
	}
	r.snapshots.finishSnapshot(time.Hour, raft.SnapshotMeta{Group: 1, Index: 24}, true)
	require.Zero(t, compacts())
	r.restored = true
	r.snapshots.finishSnapshot(time.Hour, raft.SnapshotMeta{Group: 1, Index: 26}, true)
	require.Equal(t, 1, compacts())
}

func TestOwnSnapshotEndsAlthoughAFetchedOneTakesItsPlaceInASave(t *testing.T) {
	s := &newTestReplica(t).snapshots
	own, fetched := raft.SnapshotMeta{Group: 1, Index: 10}, raft.SnapshotMeta{Group: 1, Index: 24}
	s.running, s.offered = true, &own
	s.checkOffered(&raft.Actions{Save: raft.Save{Snapshot: &fetched}, Restore: fetched})
	s.finishSnapshot(time.Hour, fetched, true)
	require.True(t, s.running)
	require.Equal(t, &own, s.written, "it must be offered again")

	s.written, s.offered = nil, s.written
	s.checkOffered(&raft.Actions{})
	require.False(t, s.running)
}
