package tables

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
)

// A table in memory overwrites a row if the new one fits. So the rows here have few keys, and one size.

// A receipt has the same text in each kind of field that could share the memory of a stored row.
type receipt struct {
	Text   string
	Data   []byte
	Nested [1][]byte // It has another decoder than a field of the row.
	Own    keptBytes
}

// keptBytes has a decoding method that keeps its argument.
type keptBytes struct{ data []byte }

func (k keptBytes) MarshalBinary() ([]byte, error) { return k.data, nil }

func (k *keptBytes) UnmarshalBinary(data []byte) error {
	k.data = data
	return nil
}

func (r receipt) has(text string) bool {
	return r.Text == text && string(r.Data) == text && string(r.Nested[0]) == text && string(r.Own.data) == text
}

type receipts = one[int, receipt]

type overwriter struct {
	t    *testing.T
	r    *rand.Rand
	want map[int]string
	held map[*receipt]string // the rows that the application has got, with their texts

	yieldsOldRows bool
}

func (o *overwriter) step(s *receipts, depth int) {
	k := o.r.IntN(5)
	switch n := o.r.IntN(10); {
	case n < 2:
		row, _ := s.Rows.Get(k)
		o.held[&row] = o.want[k]
	case n < 3:
		s.Rows.Delete(k)
		delete(o.want, k)
	case n < 5 && depth < 2:
		unread, mayBeSkipped := maps.Clone(o.want), map[int]bool{}
		for k, row := range s.Rows.All() {
			require.Contains(o.t, unread, k)
			if !o.yieldsOldRows {
				unread[k] = o.want[k]
			}
			require.True(o.t, row.has(unread[k]), "a loop sees an overwritten row")
			o.held[&row] = unread[k]
			delete(unread, k)
			o.step(s, depth+1)
			for other := range unread {
				if _, exists := o.want[other]; !exists && !o.yieldsOldRows {
					mayBeSkipped[other] = true
				}
			}
		}
		maps.DeleteFunc(unread, func(k int, _ string) bool { return mayBeSkipped[k] })
		require.Empty(o.t, unread)
	default:
		o.want[k] = fmt.Sprint(1000 + o.r.IntN(9000))
		s.Rows.Put(k, receipt{o.want[k], []byte(o.want[k]), [1][]byte{[]byte(o.want[k])}, keptBytes{[]byte(o.want[k])}})
	}
}

func requireReceipts(t *testing.T, m *machine[*receipts], want map[int]string, harm string) {
	require.NoError(t, m.read(func(s *receipts) {
		require.True(t, maps.EqualFunc(maps.Collect(s.Rows.All()), want, receipt.has), harm)
	}))
}

func TestNoSnapshotLoopUndoOrCallerSeesAnOverwrittenRow(t *testing.T) {
	for _, level := range []uint64{2, 3} {
		t.Run(fmt.Sprint("level ", level), func(t *testing.T) { overwriteRows(t, level) })
	}
}

func overwriteRows(t *testing.T, level uint64) {
	o := overwriter{t, rand.New(rand.NewPCG(testcluster.Seed(t), 0)), map[int]string{}, map[*receipt]string{}, level < 3}
	m, restored := newMachine[receipts](atomicProgram), newMachine[receipts](atomicProgram)
	m.level = level
	m.start(t, rows.Memory{}, m.Schema())
	var snapshots [2]struct {
		statemachine.Snapshot
		want map[int]string
	}
	for range 400 {
		switch slot := &snapshots[o.r.IntN(len(snapshots))]; {
		case slot.Snapshot != nil:
			require.NoError(t, restored.load(written(t, slot.Snapshot), m.Schema()))
			requireReceipts(t, restored, slot.want, "a snapshot has an overwritten row")
			slot.Snapshot = nil
		case o.r.IntN(4) == 0:
			snapshot, err := m.Snapshot()
			require.NoError(t, err)
			slot.Snapshot, slot.want = snapshot, maps.Clone(o.want)
		}
		before, refusal := maps.Clone(o.want), pick(o.r, nil, nil, errRefused)
		err := m.refuse(refusal, func(s *receipts) {
			for range o.r.IntN(8) {
				o.step(s, 0)
			}
		})
		require.Equal(t, refusal != nil, err != nil)
		harm := "a command has left other rows"
		if refusal != nil {
			o.want, harm = before, "an undo has restored an overwritten row"
		}
		requireReceipts(t, m, o.want, harm)
	}
	for row, text := range o.held {
		require.True(t, row.has(text), "a caller sees an overwritten row")
	}
}
