package wire

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/statemachine"
)

func sampleFeedBatch() FeedBatch {
	return FeedBatch{Next: 12, Chain: 1 << 63, Members: true, Items: []feed.Item{
		{Kind: feed.KindCommand, Chain: 5, Entry: statemachine.Entry{Index: 7, Term: 2, Time: 1 << 40, Command: []byte("a")}},
		{Kind: feed.KindCommand, Refused: true, Entry: statemachine.Entry{Index: 8, Command: []byte("b")}},
		{Kind: feed.KindCommand, Refused: true, Undone: true, Entry: statemachine.Entry{Index: 9, Command: []byte("c")}},
		{Kind: feed.KindRollback, Chain: 6, Entry: statemachine.Entry{Index: 11, Term: 3, Time: 1 << 41}},
	}}
}

func TestFeedBatchMustBeCompleteAndContinueTheFeed(t *testing.T) {
	want := sampleFeedBatch()
	encoded := EncodeFeedBatch(&want)
	got, err := DecodeFeedBatch(encoded, 7)
	require.NoError(t, err)
	require.Equal(t, want, got)
	for n := range encoded {
		_, err := DecodeFeedBatch(encoded[:n], 7)
		require.ErrorIs(t, err, ErrMalformed, "%d bytes", n)
	}
	for name, change := range map[string]func(*FeedBatch){
		"an earlier item":     func(b *FeedBatch) { b.Items[0].Index = 6 },
		"a repeated item":     func(b *FeedBatch) { b.Items[1].Index = 7 },
		"an unknown kind":     func(b *FeedBatch) { b.Items[0].Kind = 9 },
		"an earlier position": func(b *FeedBatch) { b.Next = 11 },
	} {
		b := sampleFeedBatch()
		change(&b)
		_, err := DecodeFeedBatch(EncodeFeedBatch(&b), 7)
		require.ErrorIs(t, err, ErrMalformed, name)
	}
}

func TestResultRecordHasAnIndexOnlyIfItIsReplicated(t *testing.T) {
	local := Result{Sequence: 1, Result: []byte("r"), LocalIndex: 9}
	require.Equal(t, "930100c40172", hex.EncodeToString(AppendResult(nil, local)))
	stored := Result{Sequence: 1, Result: []byte("r"), Index: 9}
	require.Equal(t, "940100c4017209", hex.EncodeToString(AppendResult(nil, stored)))
	got, err := DecodeResult(AppendResult(nil, stored))
	require.NoError(t, err)
	require.Equal(t, stored, got)
}
