package oarlock

import (
	"context"
	"errors"
	"iter"
	"reflect"
	"time"

	"github.com/oarlock/oarlock/internal/typed"
	"github.com/oarlock/oarlock/internal/watch"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// A Watch lets callers follow rows of a Table[K, V]. Its argument, which selects the rows, has the type Q. See
// docs/build/watches.md.
type Watch[Q any, K comparable, V any] struct {
	query *Query[watchQuery[Q], Changes[K, V]]
}

// watchQuery is the argument of a watch's named query. Clients in other languages send it too.
type watchQuery[Q any] struct {
	Of        Q
	After     string
	Wait, Old bool
}

// Changes is a batch of a watch. To keep a copy of the range, discard your rows if Reset is set, and then apply Rows in order.
type Changes[K comparable, V any] struct {
	// Reset means that a listing begins. It is set in the first batch without a position, after a rollback, a restore, an
	// upgrade or Table.Clear, and if the position is too old or belongs to another range.
	Reset bool
	Rows  []Change[K, V] // may be empty
	// Exact means that you have exactly the rows that the range had after the entry Index. It is false until the listing is
	// complete, and in the middle of an entry that needs several batches.
	Exact bool
	Index uint64
	// Position continues after this batch, as WatchOptions.After. It is valid on every server, and safe in a URL. It is not
	// secret: it can hold keys of the range.
	Position string
}

// A Change is a row of a listing, or what one entry has done to one row. Changes are sorted by entry, and then by key.
type Change[K comparable, V any] struct { // Package typed sets the fields by their positions.
	Index   uint64 // of the entry; 0 in a listing
	Key     K
	Row     V // zero if Deleted is set
	Deleted bool
	Old     V    // the replaced or deleted row, if HasOld is set
	HasOld  bool // false for a new key, and without WatchOptions.Old
	// TooLarge means that Row and Old are left out, because they exceed three quarters of limits.result_bytes_max.
	TooLarge bool
}

// WatchOptions configures Watch.Follow.
type WatchOptions struct {
	After string // the Position of the last batch that you have applied, or empty to begin with a listing
	Old   bool   // also deliver the rows that changes have replaced
}

// NewWatch adds a named query that lists some rows of a table, and then returns their changes. table is the name of a field of
// the state. The function must return an ascending range of that table, and follows the rules of NewQuery. Every server then
// keeps the table's recent changes, within tables.history_bytes.
//
// Call NewWatch before the model's first use. It panics if the name is taken, or if the state lacks such a table.
func NewWatch[S, Q any, K comparable, V, C, R any](model *Model[S, C, R], name, table string,
	selects func(state S, of Q) Range[K, V],
) *Watch[Q, K, V] {
	if selects == nil {
		panic("oarlock: NewWatch: the function is nil")
	}
	path := model.core.declareWatch(table, reflect.TypeFor[K](), reflect.TypeFor[V]())
	query := NewQuery(model, name, func(state S, q watchQuery[Q]) (batch Changes[K, V], _ error) {
		request := typed.WatchRequest{Table: path, After: q.After, Waits: q.Wait, HasOld: q.Old}
		answer, err := selects(state, q.Of).selection().Watch(request, reflect.ValueOf(&batch.Rows).Elem())
		batch.Reset, batch.Exact, batch.Index, batch.Position = answer.Reset, answer.Exact, answer.Index, answer.Position
		return batch, err
	})
	model.core.watches[query.call] = true
	return &Watch[Q, K, V]{query}
}

func (c *modelCore) declareWatch(table string, key, row reflect.Type) (path string) {
	c.requireUnused("NewWatch")
	path, err := c.codec.DeclareWatch(table, key, row)
	if err != nil {
		panic("oarlock: NewWatch: " + err.Error())
	}
	if c.watches == nil {
		c.watches = map[typed.Call]bool{}
	}
	return path
}

// Follow yields the selected rows, and then each of their changes once. from is a *Node or a *client.Client, also that of a
// shard. The first batch includes every write that was acknowledged before the call. While nothing changes, an empty batch
// with a newer position comes about every 5 seconds.
//
// Follow waits through elections and outages, and lists the rows again if it must; see Changes.Reset. It ends with an
// error if ctx is done, or if a server refuses the query. A slow loop delays no command.
func (w *Watch[Q, K, V]) Follow(ctx context.Context, from interface {
	Query(ctx context.Context, query []byte, consistency ...Consistency) ([]byte, error)
}, of Q, o WatchOptions,
) iter.Seq2[Changes[K, V], error] {
	return func(yield func(Changes[K, V], error) bool) {
		var batch Changes[K, V]
		ask := func(ctx context.Context, after string, waits bool, level Consistency) (err error) {
			batch, err = w.query.Ask(ctx, from, watchQuery[Q]{Of: of, After: after, Wait: waits, Old: o.Old}, level)
			return err
		}
		err := ask(ctx, o.After, false, Consistency{})
		for yield(batch, err) && err == nil {
			err = askForNext(ctx, batch.Position, batch.Index, ask)
		}
	}
}

// watchRenewal is how long a reader waits before it renews its position.
const watchRenewal = 5 * time.Second

// askForNext waits for the batch after a position. Any state from index on will do, so that needs no round of heartbeats. The
// renewal is linearizable, because a server that is cut off would report no change for ever.
func askForNext(ctx context.Context, position string, index uint64,
	ask func(ctx context.Context, after string, waits bool, level Consistency) error,
) error {
	waiting, cancel := context.WithTimeout(ctx, watchRenewal)
	defer cancel()
	err := ask(waiting, position, true, Consistency{Level: Bounded, MinIndex: raft.Index(max(index, 1))})
	if err != nil && waiting.Err() != nil && ctx.Err() == nil {
		return ask(ctx, position, false, Consistency{})
	}
	return err
}

// FollowProgress implements apply.ProgressFollower.
func (m *modelMachine) FollowProgress(p watch.Progress) { m.state.FollowProgress(p) }

func (c *modelCore) isWatch(query []byte) bool {
	if c.watches == nil {
		return false
	}
	call, _, known := c.codec.QueryOf(query)
	return known && c.watches[call]
}

// withoutUnmarkedTopics lets a query run after every batch if the state has no Topics. The watches mark topics anyway, so the
// server would otherwise wait for marks that no command can make.
func (c *modelCore) withoutUnmarkedTopics(query []byte, err error) error {
	if err != nil && c.codec.LacksTopics() && errors.As(err, new(*statemachine.NotYetError)) && !c.isWatch(query) {
		return NotYet()
	}
	return err
}
