package apply

import (
	"encoding/hex"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestFeedRecordWithRefusalsKeepsItsFormat(t *testing.T) {
	want, runs := feedCoverage{store: raft.StoreID{0xaa}, origin: 1, first: 5, marks: []raft.Index{}}, []storedRun{{3, 6, 0x7f}}
	want.refusals.add(refusal{7, true})
	want.refusals.add(refusal{9, false})
	encoded := want.encode(10, runs)
	require.Equal(t, "02aa000000000000000000000000000000"+"0103067f"+"09020f04"+"01050a00", hex.EncodeToString(encoded))
	got, _, stored, err := decodeFeedRecord(encoded)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Equal(t, runs, stored)
	for n := range encoded {
		_, _, _, err := decodeFeedRecord(encoded[:n])
		require.ErrorIs(t, err, wire.ErrMalformed, "%d bytes", n)
	}
}

// recordStore keeps one group's records in memory. Its writes fail once writesLeft has reached 0.
type recordStore struct {
	persistentlog.Snapshots
	values     map[string][]byte
	writesLeft int
}

func newRecordStore() *recordStore { return &recordStore{values: map[string][]byte{}, writesLeft: -1} }

func (s *recordStore) ReadRecord(_ raft.GroupID, name string) ([]byte, error) {
	if value, ok := s.values[name]; ok {
		return slices.Clone(value), nil
	}
	return nil, persistentlog.ErrNoRecord
}

func (s *recordStore) WriteRecord(_ raft.GroupID, name string, value []byte) error {
	if s.writesLeft == 0 || len(value) > persistentlog.RecordBytesMax {
		return errors.New("the write has failed")
	}
	s.writesLeft--
	s.values[name] = slices.Clone(value)
	return nil
}

func (s *recordStore) DeleteRecord(_ raft.GroupID, name string) error {
	delete(s.values, name)
	return nil
}

type refusingMachine struct {
	statemachine.StateMachine
	undone bool
}

func (m *refusingMachine) MarksRefusals() (marks, undone bool) { return true, m.undone }

// refusalWorld is a replica whose commands have outcomes that depend only on their indexes.
type refusalWorld struct {
	*Applier
	t       *testing.T
	machine refusingMachine
	store   *recordStore
}

func outcomeAt(i raft.Index) (refused, undone bool) {
	mixed := uint64(i) * 0x9e3779b97f4a7c15 >> 32
	return mixed%8 != 0 && i%5000 > 200, mixed%3 != 0
}

func (w *refusalWorld) start(index, logFirst raft.Index, level uint64) {
	w.machine.StateMachine = kv.New()
	w.Applier = New(w.t.Context(), Config{Group: 1, Machine: &w.machine, Snapshots: w.store})
	w.setRules(wire.Rules{Level: level, Version: 1})
	w.startFeed(index, logFirst, 0)
	w.publishedIndex.Store(uint64(index))
}

func (w *refusalWorld) execute(count int) {
	for range count {
		i, result := w.Applied()+1, []byte("\x92\xa0\x01")
		var refused bool
		if refused, w.machine.undone = outcomeAt(i); refused {
			result = []byte("\x92\xa1x\xc0")
		}
		w.markIfRefused(i, result)
		w.publishedIndex.Store(uint64(i))
	}
}

func (w *refusalWorld) requireMarks(from, to raft.Index) {
	var want []refusal
	for i := from; i < to; i++ {
		if refused, undone := outcomeAt(i); refused {
			want = append(want, refusal{i, undone})
		}
	}
	view := w.FeedView()
	require.True(w.t, slices.Equal(want, view.refusals.between(from, to)), "the marks from %d to %d", from, to)
}

func TestAnyNumberOfRefusalsIsMarkedAsFarBackAsTheLogReaches(t *testing.T) {
	r, w := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), refusalWorld{t: t, store: newRecordStore()}
	pointer, logFirst, longestLog := raft.Index(0), raft.Index(1), raft.Index(0)
	w.start(pointer, logFirst, wire.LevelMax)
	for step := range 120 {
		w.execute(r.IntN(30_000))
		switch n := r.IntN(10); {
		case n < 4:
			pointer = w.Applied()
			w.execute(r.IntN(10_000))
			w.SaveFeedRecord()
			require.NoError(t, w.TakeFeedProblem())
		case n < 6: // The power fails during a save.
			w.store.writesLeft = r.IntN(3)
			w.SaveFeedRecord()
			w.store.writesLeft = -1
			w.start(pointer, logFirst, wire.LevelMax)
		case n < 7 && step > 40:
			logFirst += raft.Index(r.IntN(int(pointer + 2 - logFirst)))
			w.TrimFeed(logFirst)
		}
		view := w.FeedView()
		require.Equal(t, logFirst, view.First)
		from := view.First + raft.Index(r.IntN(int(view.Next-view.First)+1))
		w.requireMarks(from, min(view.Next, from+raft.Index(r.IntN(90_000))))
		longestLog = max(longestLog, view.Next-view.First)
	}
	require.Greater(t, longestLog, raft.Index(feedMarksMax))
	require.LessOrEqual(t, len(w.store.values), 2*int(longestLog)/refusalRunBytes+2, "the records of dropped runs are used again")
	require.NoError(t, DeleteRefusalRecords(w.store, 1))
	require.Equal(t, []string{feedRecordName}, slices.Collect(maps.Keys(w.store.values)))
}

func TestFeedBeginsAfterALostRunOfRefusals(t *testing.T) {
	w := refusalWorld{t: t, store: newRecordStore()}
	w.start(0, 1, wire.LevelMax)
	w.execute(4 * refusalRunBytes)
	w.SaveFeedRecord()
	end := w.FeedView().refusals.full[1].last
	w.store.values[runRecordName(1)] = w.store.values[runRecordName(0)]
	w.start(w.Applied(), 1, wire.LevelMax)
	require.ErrorContains(t, w.TakeFeedProblem(), "marks of refused commands")
	require.Equal(t, end+1, w.FeedView().First)
	w.requireMarks(end+1, w.Applied()+1)
}

func TestRefusalsBelowLevel3LeaveTheRecordOfRelease010(t *testing.T) {
	w := refusalWorld{t: t, store: newRecordStore()}
	w.start(0, 1, 2)
	w.execute(1000)
	w.SaveFeedRecord()
	require.EqualValues(t, feedRecordVersion, w.store.values[feedRecordName][0])
}
