package watch

import (
	"bytes"
	"context"
	"iter"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/topics"
)

// write executes entries, whose changes count as 1,000 bytes each.
func write(h *History, entries int) {
	for range entries {
		h.Record([]byte("k"), nil, make([]byte, 999-changeBytes))
		h.EndEntry(h.applied+1, h.applied+1, new(topics.Set))
		h.Advance(h.applied + 1)
	}
}

func TestBusyTablesShareTheBudgetAndDisplaceNoQuietOne(t *testing.T) {
	p := Progress{Budget: &Budget{BytesMax: 100_000}, Running: t.Context()}
	quiet, formerlyBusy := p.Start("quiet", 0), p.Start("formerly busy", 0)
	write(quiet, 10)
	write(formerlyBusy, 200)
	require.Greater(t, formerlyBusy.bytes, 75_000)
	evicted := weak.Make(&formerlyBusy.changes[0].data[0])

	busy := []*History{p.Start("a", 0), p.Start("b", 0)}
	var groups sync.WaitGroup
	for _, h := range busy {
		groups.Go(func() { write(h, 200) })
	}
	groups.Wait()
	total := quiet.bytes
	for _, h := range append(busy, formerlyBusy) {
		require.Greater(t, h.bytes, 25_000)
		require.Equal(t, h.applied-h.floor, uint64(len(h.changes)))
		total += h.bytes
	}
	require.Len(t, quiet.changes, 10)
	require.Equal(t, total, p.Budget.bytes)
	require.LessOrEqual(t, total, p.Budget.BytesMax)
	runtime.GC()
	require.Nil(t, evicted.Value(), "an idle history frees what others evict")
}

func TestStoppedReplicaReturnsItsBytesButStillAnswers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		running, stop := context.WithCancel(t.Context())
		p := Progress{Budget: &Budget{BytesMax: 100_000}, Running: running}
		closed, stopped := p.Start("closed", 0), p.Start("stopped", 0)
		write(closed, 3)
		write(stopped, 5)
		closed.Close()
		require.Equal(t, 5000, p.Budget.bytes)
		stop()
		synctest.Wait()
		write(stopped, 1)
		stopped.Close()
		require.Zero(t, p.Budget.bytes)
		require.Empty(t, p.Budget.histories)
		require.Len(t, stopped.Past().changes, 6)
	})
}

func TestEveryKeyOfASpanBeginsWithItsTopic(t *testing.T) {
	keys := [][]byte{{}}
	for i := 0; len(keys[i]) < 3; i++ {
		for _, last := range []byte{0, 1, 254, 255} {
			keys = append(keys, append(bytes.Clone(keys[i]), last))
		}
	}
	for _, from := range keys {
		require.Len(t, from, commonLength(rows.Span{From: from, To: rows.After(from)}))
		for _, to := range append(keys, nil) {
			span := rows.Span{From: from, To: to}
			topic := from[:commonLength(span)]
			for _, key := range keys {
				if contains(span, key) && !bytes.HasPrefix(key, topic) {
					t.Fatalf("a reader of %v would miss %v", span, key)
				}
			}
		}
	}
}

func TestEditedPositionListsNothingOutsideTheRange(t *testing.T) {
	p := Progress{Index: 5, Budget: &Budget{}, Running: t.Context()}
	past, span := p.Start("table", 7).Past(), rows.Span{From: []byte("m"), To: []byte("n")}
	for _, unlisted := range []string{"", "a", "mm", "z"} {
		at := position{index: 6, isListing: true, unlisted: []byte(unlisted)}
		at.check = past.checkOf(span, at)
		answer, err := past.Read(Request{Span: span, After: at.text(), List: func(listed rows.Span) iter.Seq2[[]byte, []byte] {
			require.True(t, contains(span, listed.From) && bytes.Equal(span.To, listed.To))
			return func(func(_, _ []byte) bool) {}
		}}, nil)
		require.NoError(t, err)
		require.True(t, answer.Exact && !answer.Reset)
	}
}

func TestPositionOfAnotherTableIsForeign(t *testing.T) {
	p := Progress{Index: 5, Budget: &Budget{}, Running: t.Context()}
	r := Request{List: func(rows.Span) iter.Seq2[[]byte, []byte] { return func(func(_, _ []byte) bool) {} }}
	read := func(name string, sum uint64) Answer {
		answer, err := p.Start(name, sum).Past().Read(r, nil)
		require.NoError(t, err)
		return answer
	}
	r.After = read("table", 7).Position
	require.False(t, read("table", 7).Reset)
	require.True(t, read("table", 8).Reset, "another shard has other rows at that index")
	require.True(t, read("other", 7).Reset)
}

func TestCutPositionIsMalformed(t *testing.T) {
	whole := position{index: 1, key: []byte("some key")}.text()
	for length := 1; length < len(whole); length++ {
		_, err := parsePosition(whole[:length])
		require.ErrorIs(t, err, errBadPosition)
	}
}
