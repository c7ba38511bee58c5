package watches

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/watch"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

type (
	batch  = oarlock.Changes[string, firstRow]
	change = oarlock.Change[string, firstRow]
)

// A service runs the first release in virtual time.
type service struct {
	t *testing.T
	*servertest.Cluster
	*program[*firstState, firstRow]
}

func withService(t *testing.T, configure func(o *server.Options), test func(t *testing.T, s service)) {
	bubble.Test(t, func(t *testing.T) {
		p := firstRelease()
		s := service{t, servertest.Start(t, servertest.Options{
			Machine: func(raft.ServerID) statemachine.StateMachine { return p.model.New() },
			Configure: func(_ raft.ServerID, o *server.Options) {
				if configure != nil {
					configure(o)
				}
			},
		}), p}
		s.do(edit{})
		require.NoError(t, s.Settle(t.Context()))
		test(t, s)
	})
}

func (s service) do(e edit) (index uint64) {
	index, err := s.edit.Propose(s.t.Context(), s.Client(), e)
	if e.Fails {
		require.ErrorIs(s.t, err, errRefused)
	} else {
		require.NoError(s.t, err)
	}
	return index
}

func (s service) put(keys ...string) (index uint64) { return s.do(edit{Put: keys}) }

// pulled returns a function that returns the next batch of a watch.
func pulled(t *testing.T, batches iter.Seq2[batch, error]) func() batch {
	next, stop := iter.Pull2(batches)
	t.Cleanup(stop)
	return func() batch {
		b, err, _ := next()
		require.NoError(t, err)
		return b
	}
}

func (s service) follow(of span, o oarlock.WatchOptions) func() batch {
	return pulled(s.t, s.watch.Follow(s.t.Context(), s.Client(), of, o))
}

// inBackground keeps a reader waiting on the server. Its result returns the batches after the listing.
func (s service) inBackground(of span) func() []batch {
	arrived, done := make(chan batch, 10_000), make(chan struct{})
	s.t.Cleanup(func() { <-done })
	go func() {
		defer close(done)
		for b, err := range s.watch.Follow(s.t.Context(), s.Client(), of, oarlock.WatchOptions{}) {
			if err != nil {
				assert.ErrorIs(s.t, err, context.Canceled)
				return
			}
			arrived <- b
		}
	}()
	require.True(s.t, (<-arrived).Exact)
	synctest.Wait() // The reader's next request must not race with the test's first write.
	return func() (batches []batch) {
		time.Sleep(10 * time.Millisecond)
		synctest.Wait()
		for len(arrived) > 0 {
			batches = append(batches, <-arrived)
		}
		return batches
	}
}

func TestWatchListsItsRangeAndThenYieldsWhatEachEntryHasDoneToEachKey(t *testing.T) {
	withService(t, nil, func(t *testing.T, s service) {
		first := firstRow{Index: s.put("a/2", "a/1", "b/1")}
		next := s.follow(span{Prefix: "a/"}, oarlock.WatchOptions{Old: true})
		listing := next()
		require.True(t, listing.Reset && listing.Exact)
		require.Equal(t, []change{{Key: "a/1", Row: first}, {Key: "a/2", Row: first}}, listing.Rows)

		s.do(edit{Clears: true, Put: []string{"a/undone"}, Fails: true})
		i := s.do(edit{Put: []string{"a/4", "a/3", "a/2", "b/2"}, Delete: []string{"a/4", "a/1"}})
		changed := next()
		require.Equal(t, batch{Exact: true, Index: i, Position: changed.Position, Rows: []change{
			{Index: i, Key: "a/1", Deleted: true, Old: first, HasOld: true},
			{Index: i, Key: "a/2", Row: firstRow{Index: i}, Old: first, HasOld: true},
			{Index: i, Key: "a/3", Row: firstRow{Index: i}},
		}}, changed)

		withoutOld := s.follow(span{Prefix: "a/"}, oarlock.WatchOptions{After: listing.Position})()
		require.Equal(t, change{Index: i, Key: "a/1", Deleted: true}, withoutOld.Rows[0])
		idle := next()
		require.True(t, idle.Exact && !idle.Reset && idle.Rows == nil, "an idle reader gets a new position")

		s.do(edit{Clears: true, Put: []string{"a/5"}})
		cleared := next()
		require.True(t, cleared.Reset)
		require.Len(t, cleared.Rows, 1)
	})
}

func TestFailoverResetsNoReaderAndAPositionIsValidOnEveryServer(t *testing.T) {
	withService(t, nil, func(t *testing.T, s service) {
		start := s.follow(span{}, oarlock.WatchOptions{})().Position
		arrived := s.inBackground(span{})
		for round := range 3 {
			leader, err := s.Leader(t.Context())
			require.NoError(t, err)
			require.NoError(t, s.Crash(leader))
			i := s.put(fmt.Sprint(round))
			require.NoError(t, s.Start(leader))
			require.NoError(t, s.Settle(t.Context()))
			var got []change
			for _, b := range arrived() {
				require.False(t, b.Reset)
				got = append(got, b.Rows...)
			}
			require.Equal(t, []change{{Index: i, Key: fmt.Sprint(round), Row: firstRow{Index: i}}}, got)
		}
		for _, id := range s.IDs() {
			b := pulled(t, s.watch.Follow(t.Context(), atServer{s.Server(id)}, span{}, oarlock.WatchOptions{After: start}))()
			require.False(t, b.Reset)
			require.Len(t, b.Rows, 3)
		}
	})
}

func TestPositionOfAnotherRangeResetsAndAMalformedOneIsRefused(t *testing.T) {
	withService(t, nil, func(t *testing.T, s service) {
		foreign := s.follow(span{Prefix: "a"}, oarlock.WatchOptions{})().Position
		require.True(t, s.follow(span{Prefix: "b"}, oarlock.WatchOptions{After: foreign})().Reset)
		for _, err := range s.watch.Follow(t.Context(), s.Client(), span{}, oarlock.WatchOptions{After: "17"}) {
			require.ErrorContains(t, err, "the position is not from a watch")
		}
	})
}

func TestWriteWakesOnlyTheReadersOfItsKeyAlthoughTheStateHasNoTopics(t *testing.T) {
	for _, of := range []span{{Prefix: "a/1"}, {From: "a/10", To: "a/19"}} {
		withService(t, nil, func(t *testing.T, s service) {
			arrived := s.inBackground(of)
			s.put("a/2") // The first wait of its length is for all keys.
			require.Empty(t, arrived())
			runs := s.runs.Load()
			for range 10 {
				s.put("a/2", "b")
				require.Empty(t, arrived())
			}
			require.Equal(t, runs, s.runs.Load())
			s.put("a/15")
			require.Equal(t, "a/15", arrived()[0].Rows[0].Key)
		})
	}
}

func TestWatchLeavesNoWaitingQueryOfAStateWithoutTopicsAsleep(t *testing.T) {
	withService(t, nil, func(t *testing.T, s service) {
		answered := make(chan error)
		go func() {
			_, err := s.await.Ask(t.Context(), s.Client(), "key")
			answered <- err
		}()
		time.Sleep(time.Second)
		s.put("key")
		require.NoError(t, <-answered)
	})
}

func TestReadersAtOnePositionShareAnAnswer(t *testing.T) {
	withService(t, nil, func(t *testing.T, s service) {
		const readers = 20
		var all []func() []batch
		for range readers {
			all = append(all, s.inBackground(span{}))
		}
		require.Empty(t, all[0]())
		runs := s.runs.Load()
		s.put("key")
		for _, arrived := range all {
			require.Equal(t, "key", arrived()[0].Rows[0].Key)
		}
		require.Less(t, s.runs.Load()-runs, int64(readers))
	})
}

func TestChangeAboveTheLimitOnResultsArrivesAsItsKey(t *testing.T) {
	withService(t, func(o *server.Options) { o.Group.Limits.ResultBytesMax = 4000 }, func(t *testing.T, s service) {
		s.do(edit{Put: []string{"huge"}, TextBytes: 5000})
		next := s.follow(span{}, oarlock.WatchOptions{Old: true})
		require.Equal(t, []change{{Key: "huge", TooLarge: true}}, next().Rows)
		s.do(edit{Put: []string{"large"}, TextBytes: 2500})
		require.Len(t, next().Rows[0].Row.Text, 2500)
		i := s.do(edit{Put: []string{"large", "new"}, Delete: []string{"huge"}, TextBytes: 2500})
		require.Equal(t, []change{{Index: i, Key: "huge", Deleted: true, TooLarge: true}}, next().Rows)
		inside := next()
		require.Equal(t, []change{{Index: i, Key: "large", TooLarge: true}}, inside.Rows)
		require.False(t, inside.Exact)
		require.True(t, next().Exact)
	})
}

func TestFullHistoryResetsASlowReaderButNotOneOfAQuietRange(t *testing.T) {
	withService(t, func(o *server.Options) { o.TableHistoryBytes = 100 << 10 }, func(t *testing.T, s service) {
		slow, quiet := s.follow(span{}, oarlock.WatchOptions{}), s.inBackground(span{Prefix: "quiet"})
		slow()
		for range 60 { // These are fewer changes than earn a new position by their number.
			s.do(edit{Put: []string{"busy"}, TextBytes: 3000})
			for _, b := range quiet() {
				require.False(t, b.Reset)
			}
		}
		s.put("quiet")
		last := quiet()[0]
		require.False(t, last.Reset)
		require.Len(t, last.Rows, 1)
		require.True(t, slow().Reset)
	})
}

func TestReaderLeavesAServerThatIsCutOff(t *testing.T) {
	withService(t, nil, func(t *testing.T, s service) {
		arrived := s.inBackground(span{})
		leader, err := s.Leader(t.Context())
		require.NoError(t, err)
		s.Isolate(leader)
		writer, err := s.NewClient(client.Options{})
		require.NoError(t, err)
		time.Sleep(2 * time.Second)
		_, err = s.edit.Propose(t.Context(), writer, edit{Put: []string{"key"}})
		require.NoError(t, err)
		time.Sleep(10 * time.Second)
		var got []change
		for _, b := range arrived() {
			got = append(got, b.Rows...)
		}
		require.Len(t, got, 1)
	})
}

func TestRollbackAndRestoreResetTheReadersOfANodeWithRowsOnDisk(t *testing.T) {
	t.Parallel()
	p, ctx, c := firstRelease(), testcluster.Context(t), testcluster.New[*oarlock.Node](t)
	options := func(id raft.ServerID) oarlock.Options {
		return oarlock.Options{
			Cluster: fmt.Sprint("watched-", id), ID: id, Dir: c.Dir(id), Address: c.Address(id), Machine: p.model.New(), Logger: slog.New(slog.DiscardHandler),
			Settings: map[string]string{"tables.storage": "disk", "tables.history_bytes": "1 MiB"},
		}
	}
	node := c.Add(1)(oarlock.Create(options(1)))
	do := func(e edit) uint64 {
		index, err := p.edit.Propose(ctx, node, e)
		require.NoError(t, err)
		return index
	}
	after := func(position string) batch {
		return pulled(t, p.watch.Follow(ctx, node, span{}, oarlock.WatchOptions{After: position}))()
	}
	good := []change{{Key: "good", Row: firstRow{Index: do(edit{Put: []string{"good"}})}}}
	position, file := after("").Position, filepath.Join(t.TempDir(), "backup")
	_, err := node.BackupFile(ctx, file, oarlock.BackupOptions{})
	require.NoError(t, err)
	require.False(t, after(position).Reset)

	do(edit{Put: []string{"a", "b"}, Delete: []string{"a", "b"}, TextBytes: 600 << 10})
	overflown := after(position)
	require.True(t, overflown.Reset, "the entry exceeds tables.history_bytes")
	require.NoError(t, node.Rollback(ctx, file, oarlock.RollbackOptions{}))
	rolledBack := after(overflown.Position)
	require.True(t, rolledBack.Reset, "although the rows are the same")
	require.Equal(t, good, rolledBack.Rows)

	c.Stop(1)
	node = c.Add(2)(oarlock.Restore(options(2), file))
	for _, old := range []string{position, rolledBack.Position} {
		restored := after(old)
		require.True(t, restored.Reset)
		require.Equal(t, good, restored.Rows)
	}
}

func TestModelWithoutViewsAnswersAWatchBetweenItsCommands(t *testing.T) {
	type state struct {
		Rows  oarlock.Table[string, firstRow]
		Names map[string]bool
	}
	model := oarlock.NewModel(&state{}, func(s *state, e oarlock.Entry, key string) (int, error) {
		s.Rows.Put(key, firstRow{Index: e.Index})
		return 0, errRefused
	}).NotAtomic().Errors(errRefused)
	all := oarlock.NewWatch(model, "all", "Rows", func(s *state, _ struct{}) oarlock.Range[string, firstRow] { return s.Rows.Prefix("", 0) })
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return model.New() }})
		put := func(key string) {
			_, err := model.Propose(t.Context(), c.Client(), key)
			assert.ErrorIs(t, err, errRefused)
		}
		put("listed")
		require.NoError(t, c.Settle(t.Context()))
		next := pulled(t, all.Follow(t.Context(), c.Client(), struct{}{}, oarlock.WatchOptions{}))
		require.Equal(t, "listed", next().Rows[0].Key)
		time.AfterFunc(time.Second, func() { put("changed") })
		require.Equal(t, "changed", next().Rows[0].Key, "a command that is not atomic keeps its writes")
		time.Sleep(time.Second)
	})
}

func TestTableWithoutAWatchIsRecordedUntilAMinuteAfterItsLastPoll(t *testing.T) {
	type state struct{ Rows oarlock.Table[uint8, bool] }
	model := oarlock.NewModel(&state{}, func(s *state, _ oarlock.Entry, key uint8) (int, error) {
		if !s.Rows.Delete(key) {
			s.Rows.Put(key, true)
		}
		return 0, nil
	})
	bubble.Test(t, func(t *testing.T) {
		m, request := model.New(), wire.RowsRequest{Table: "Rows", Limit: 10, Follows: true}
		progress := watch.Progress{Budget: &watch.Budget{BytesMax: 1 << 20}, Running: t.Context()}
		toggleAndPoll := func(pause time.Duration) wire.ClientRows {
			time.Sleep(pause)
			progress.Index++
			m.Apply(oarlock.Entry{Index: progress.Index, Command: model.Encode(7)})
			m.(apply.ProgressFollower).FollowProgress(progress)
			page, err := m.(apply.Reporter).Rows(request)
			require.NoError(t, err)
			request.Position = page.Position
			return page
		}
		require.Equal(t, []uint64{0}, toggleAndPoll(0).Indexes)
		deleted := toggleAndPoll(50 * time.Second)
		require.Equal(t, []uint64{2}, deleted.Indexes)
		require.Empty(t, deleted.Rows[0])
		require.False(t, toggleAndPoll(50*time.Second).Reset)
		require.True(t, toggleAndPoll(70*time.Second).Reset)
	})
}

func TestWrongRangeOfAWatchNamesTheApplicationsLine(t *testing.T) {
	type state struct{ Rows oarlock.Table[string, int] }
	model := oarlock.ModelOf(&state{})
	wrong := oarlock.NewWatch(model, "rows", "Rows", func(s *state, fields int) oarlock.Range[string, int] { return s.Rows.StartsWith("", fields) })
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return model.New() }})
		for range 2 {
			for _, err := range wrong.Follow(t.Context(), c.Client(), 3, oarlock.WatchOptions{}) {
				require.ErrorContains(t, err, "watch_test.go:")
			}
		}
	})
}

func TestMisuseOfAWatchIsExplained(t *testing.T) {
	type state struct {
		Rows, Others oarlock.Table[int, int]
		Texts        oarlock.Table[int, string]
	}
	model := oarlock.ModelOf(&state{})
	byRow := oarlock.NewIndex(func(_, row int) []int { return []int{row} })
	selects := func(s *state, which int) oarlock.Range[int, int] {
		return []oarlock.Range[int, int]{s.Rows.AtLeast(0), s.Others.AtLeast(0), s.Rows.Backward(), byRow.Of(&s.Rows), {}}[which]
	}
	require.PanicsWithValue(t, `oarlock: NewWatch: the state has no table "rows"; pass the name of its field`,
		func() { oarlock.NewWatch(model, "rows", "rows", selects) })
	require.PanicsWithValue(t, "oarlock: NewWatch: the function returns a Range[int, int], but the table Texts is a Table[int, string]; return a range of that table",
		func() { oarlock.NewWatch(model, "rows", "Texts", selects) })
	misused := oarlock.NewWatch(model, "rows", "Rows", selects)
	for which := range 5 {
		want := "must return an ascending range of the table state.Rows"
		if which == 0 {
			want = "needs a server that runs the model itself"
		}
		for _, err := range misused.Follow(t.Context(), atMachine{model.New()}, which, oarlock.WatchOptions{}) {
			require.ErrorContains(t, err, want)
		}
	}
}
