package apply

import (
	"encoding/hex"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestFeedRecordAndStampKeepTheirFormat(t *testing.T) {
	want := feedCoverage{store: raft.StoreID{0xaa}, origin: 1, first: 5, latest: 300, marks: []raft.Index{5, 7, 300}}
	encoded := want.encode(400, nil)
	require.Equal(t, "01aa000000000000000000000000000000"+"0105"+"9003"+"ac02"+"0002a502", hex.EncodeToString(encoded))
	require.Equal(t, uint32(0x809eba2d), want.stamp())
	got, through, _, err := decodeFeedRecord(encoded)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.EqualValues(t, 400, through)
	for n := range 23 {
		_, _, _, err := decodeFeedRecord(encoded[:n])
		require.Error(t, err, "%d bytes", n)
	}
}

func TestFeedBeginsLaterInsteadOfKeepingTooManyMarks(t *testing.T) {
	files, err := persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
	require.NoError(t, err)
	defer files.Close()
	const jump, last = 1 << 50, 1<<50 + 1000*(feedMarksMax+2)
	start := func(store byte, index raft.Index) *Applier {
		a := New(t.Context(), Config{Group: 1, Machine: kv.New(), Snapshots: files, Store: raft.StoreID{store}})
		a.startFeed(index, 1, 0)
		return a
	}
	a := start(1, jump)
	for i := raft.Index(jump + 1000); i <= last; i += 1000 {
		a.markEntry(i)
	}
	a.SaveFeedRecord()
	require.NoError(t, a.TakeFeedProblem())
	view := start(1, last).FeedView()
	require.EqualValues(t, jump+2001, view.First)
	require.Len(t, view.marks, feedMarksMax)
	require.EqualValues(t, last+1, start(2, last).FeedView().First, "the record of another store says nothing")
	a.TrimFeed(last)
	require.Equal(t, []raft.Index{last}, a.FeedView().marks)
}

// A feedLog is a log from entry 1 on, with the oracle of its feed.
type feedLog struct {
	blocks []raft.Block
	chains []uint64 // after each entry, and before the first
	marks  []raft.Index
	items  []feed.Item
}

func (l *feedLog) addRandomBlock(r *rand.Rand) {
	meta := raft.BlockMeta{
		Group: 1, First: raft.Index(len(l.chains)), Count: 1, Term: raft.Term(1 + len(l.blocks)/3), Time: int64(len(l.blocks)),
		Kind: []raft.Kind{raft.KindRollback, raft.KindMembership, raft.KindCommand}[min(r.IntN(6), 2)], Chain: l.chains[len(l.chains)-1],
	}
	if meta.Kind == raft.KindCommand {
		meta.Count += r.Uint32N(6)
	}
	buf := make([]byte, raft.BlockHeaderSize)
	for range meta.Count {
		index, command, isMarked := len(l.chains), slices.Repeat([]byte{byte(len(l.chains))}, 1+r.IntN(40)), r.IntN(3) == 0
		body := wire.AppendCommand(nil, wire.Command{Command: command})
		buf, l.chains = raft.AppendEntry(buf, body), append(l.chains, raft.ChainNext(l.chains[index-1], meta.Term, meta.Kind, meta.Time, body))
		item := feed.Item{Kind: feed.KindRollback, Chain: l.chains[index]}
		item.Index, item.Term, item.Time = uint64(index), uint64(meta.Term), meta.Time
		if isMarked && meta.Kind != raft.KindMembership {
			l.marks = append(l.marks, raft.Index(index))
		}
		if meta.Kind == raft.KindCommand && !isMarked {
			item.Kind, item.Command = feed.KindCommand, command
			l.items = append(l.items, item)
		} else if meta.Kind == raft.KindRollback && isMarked {
			l.items = append(l.items, item)
		}
	}
	l.blocks = append(l.blocks, raft.NewBlock(meta, buf))
}

func TestBatchesOfAnySizeHaveEachItemOnce(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 50 {
		log := feedLog{chains: []uint64{7}}
		for range 20 {
			log.addRandomBlock(r)
		}
		view := FeedView{First: 1, Next: raft.Index(len(log.chains)), marks: log.marks}
		var got []feed.Item
		for from := view.First; from < view.Next; {
			to := min(from+1+raft.Index(r.IntN(20)), view.Next)
			var blocks []raft.Block
			for _, b := range log.blocks {
				if b.Next() > from && b.First() < to {
					blocks = append(blocks, b.Clip(from, to))
				}
			}
			batch, err := view.Batch(blocks, r.IntN(400))
			require.NoError(t, err)
			batch, err = wire.DecodeFeedBatch(wire.EncodeFeedBatch(&batch), uint64(from))
			require.NoError(t, err)
			require.Greater(t, batch.Next, uint64(from))
			require.Equal(t, log.chains[batch.Next-1], batch.Chain)
			got, from = append(got, batch.Items...), raft.Index(batch.Next)
		}
		require.Equal(t, log.items, got)
	}
}

// A restart may make the feed begin later. From its beginning on, it must have exactly the marks of the executed entries.
func TestFeedNeverLacksAMarkAfterRestartsAtAnyEntry(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	files, err := persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
	require.NoError(t, err)
	defer files.Close()
	var a *Applier
	var marks []raft.Index
	isMarked, stamps := map[raft.Index]bool{}, map[raft.Index]uint32{}
	applied, logFirst := raft.Index(0), raft.Index(1)
	for range 600 {
		switch n := r.IntN(20); {
		case a == nil || n < 3:
			applied -= raft.Index(r.IntN(min(4, int(applied+2-logFirst))))
			a = New(t.Context(), Config{Group: 1, Machine: kv.New(), Snapshots: files, Store: raft.StoreID{1}})
			a.startFeed(applied, logFirst, stamps[applied]*r.Uint32N(2))
		case n < 5:
			a.SaveFeedRecord()
		case n < 6:
			logFirst += raft.Index(r.IntN(int(applied + 2 - logFirst)))
			a.TrimFeed(logFirst)
		default:
			applied++
			if _, isKnown := isMarked[applied]; !isKnown {
				isMarked[applied] = r.IntN(3) == 0
			}
			if isMarked[applied] {
				a.markEntry(applied)
			}
			stamps[applied] = a.feed.stamp
		}
		a.publishedIndex.Store(uint64(applied))
		view := a.FeedView()
		marks = marks[:0]
		for i := view.First; i <= applied; i++ {
			if isMarked[i] {
				marks = append(marks, i)
			}
		}
		require.True(t, view.First <= applied+1 && slices.Equal(marks, view.marks), "from %d to %d: %v, not %v", view.First, applied, view.marks, marks)
	}
}
