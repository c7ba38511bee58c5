package apply

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestFeedRecordAndStampKeepTheirFormat(t *testing.T) {
	want := feedCoverage{store: raft.StoreID{0xaa}, origin: 1, first: 5, latest: 300, marks: []raft.Index{5, 7, 300}}
	encoded := want.encode(400)
	require.Equal(t, "01aa000000000000000000000000000000"+"0105"+"9003"+"ac02"+"0002a502", hex.EncodeToString(encoded))
	require.Equal(t, uint32(0x809eba2d), want.stamp())
	got, through, err := decodeFeedRecord(encoded)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.EqualValues(t, 400, through)
	for n := range 23 {
		_, _, err := decodeFeedRecord(encoded[:n])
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
