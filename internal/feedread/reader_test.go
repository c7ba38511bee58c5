package feedread

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
)

// A history is a group's whole log. Index 0 stands for the empty state.
type history struct {
	kinds  []feed.Kind // zero for an entry that is not an item
	states []string    // after each entry
}

func chainOf(index uint64) uint64 { return 1000 + index }

func randomHistory(r *rand.Rand) history {
	h := history{[]feed.Kind{0}, []string{"empty"}}
	for index := 1; index <= 40; index++ {
		kind, state := []feed.Kind{0, 0, feed.KindRollback, feed.KindCommand}[min(r.IntN(10), 3)], h.states[index-1]
		switch kind {
		case feed.KindCommand:
			state += fmt.Sprint(" ", index)
		case feed.KindRollback:
			state = fmt.Sprint("backup ", index)
		}
		h.kinds, h.states = append(h.kinds, kind), append(h.states, state)
	}
	return h
}

func (h history) next() uint64 { return uint64(len(h.kinds)) }

func (h history) item(index uint64, kind feed.Kind) feed.Item {
	item := feed.Item{Kind: kind, Chain: chainOf(index)}
	item.Index = index
	return item
}

var errLasting = errors.New("a lasting failure")

// A faultySource serves a history in batches of any size. It is slow, fails, and has often compacted its log.
type faultySource struct {
	history
	t *testing.T
	r *rand.Rand
}

func (s *faultySource) fault(ctx context.Context) error {
	clock.Sleep(ctx, time.Duration(s.r.IntN(4))*time.Second)
	return []error{errLasting, Temporary{io.ErrUnexpectedEOF}, nil}[min(s.r.IntN(8), 2)]
}

func (s *faultySource) Read(ctx context.Context, request wire.FeedRequest) (batch wire.FeedBatch, err error) {
	if request.From == s.next() {
		<-ctx.Done()
		return batch, Temporary{ctx.Err()}
	}
	// A reader that resumes at a rollback does not know the chain before it.
	if request.Chain != chainOf(request.From-1) && (request.Chain != 0 || s.kinds[request.From] != feed.KindRollback) {
		s.t.Errorf("the request for entry %d has the chain %d", request.From, request.Chain)
	}
	if err := s.fault(ctx); err != nil {
		return batch, err
	}
	if s.r.IntN(10) == 0 {
		return batch, &feed.GoneError{First: request.From + 1}
	}
	batch.Next = min(request.From+1+s.r.Uint64N(6), s.next())
	batch.Chain = chainOf(batch.Next - 1)
	for index := request.From; index < batch.Next; index++ {
		if kind := s.kinds[index]; kind != 0 {
			batch.Items = append(batch.Items, s.item(index, kind))
		}
	}
	return batch, nil
}

// Snapshot prefers the oldest snapshot that the reader accepts.
func (s *faultySource) Snapshot(ctx context.Context, indexMin uint64) (feed.Item, error) {
	if err := s.fault(ctx); err != nil {
		return feed.Item{}, err
	}
	if indexMin == feed.Now {
		indexMin = startOfNow
	}
	index := min(indexMin+s.r.Uint64N(2)*s.r.Uint64N(4), s.next()-1)
	item, state := s.item(index, feed.KindSnapshot), s.states[index]
	item.State = iotest.HalfReader(strings.NewReader(state))
	if s.r.IntN(3) == 0 {
		failure := []error{io.ErrClosedPipe, fmt.Errorf("the connection has ended: %w", io.EOF)}[s.r.IntN(2)]
		item.State = io.MultiReader(strings.NewReader(state[:s.r.IntN(len(state))]), iotest.ErrReader(failure))
	}
	return item, nil
}

func (*faultySource) Close() {}

// startOfNow is the last entry that was executed when a feed from feed.Now began.
const startOfNow = 5

// A mirror rebuilds the state from the items. It must then have the state of each item's index.
type mirror struct {
	history
	t         *testing.T
	snapshots bool
	state     string // empty after a rollback, until the snapshot arrives
	index     uint64 // of the latest item
}

func (m *mirror) take(item feed.Item) {
	mayRepeat := m.state == "" // A feed that resumes before the snapshot has the rollback again.
	require.True(m.t, item.Index > m.index || item.Index == m.index && mayRepeat, "%s %d follows %d", item.Kind, item.Index, m.index)
	switch item.Kind {
	case feed.KindCommand:
		m.state += fmt.Sprint(" ", item.Index)
	case feed.KindRollback:
		if m.snapshots {
			m.state, m.index = "", item.Index
			return
		}
		require.Equal(m.t, m.states[item.Index-1], m.state)
		m.state = m.states[item.Index]
	case feed.KindSnapshot:
		require.True(m.t, m.snapshots)
		state, err := io.ReadAll(item.State)
		if err != nil {
			require.NotErrorIs(m.t, err, io.EOF)
			return
		}
		m.state = string(state)
	}
	m.index = item.Index
	require.Equal(m.t, m.states[item.Index], m.state)
}

func followAtRandom(t *testing.T, r *rand.Rand) {
	m := mirror{history: randomHistory(r), t: t, snapshots: r.IntN(3) > 0, state: "empty"}
	open := func(from, chain uint64) *Reader {
		source := &faultySource{m.history, t, rand.New(rand.NewPCG(r.Uint64(), 0))}
		return New(t.Context(), source, from, feed.Options{Chain: chain, Snapshot: m.snapshots})
	}
	from, chain := r.Uint64N(2), chainOf(0)
	if m.snapshots && r.IntN(3) == 0 {
		from, chain, m.state = feed.Now, 0, ""
	}
	reader := open(from, chain)
	for ; from != m.next(); from, chain = reader.Position() {
		if r.IntN(5) == 0 {
			reader.Close()
			reader = open(from, chain)
		}
		// No timeout ends together with a call of the source.
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(r.IntN(5))*time.Second+time.Nanosecond)
		items, err := reader.Next(ctx)
		cancel()
		if err != nil {
			isExpected := errors.Is(err, errLasting) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, feed.ErrGone) && !m.snapshots
			require.True(t, isExpected && len(items) == 0, "%v", err)
		}
		for _, item := range items {
			m.take(item)
		}
	}
	reader.Close()
	require.Equal(t, m.states[m.next()-1], m.state)
}

func TestReaderRebuildsTheStateDespiteFailuresTimeoutsAndResumptions(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 150 {
		bubble.Test(t, func(t *testing.T) { followAtRandom(t, r) })
	}
}
