package watches

import (
	"context"
	"errors"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

type (
	// The first release has no Topics, and the second one has.
	firstState struct {
		Rows  oarlock.Table[string, firstRow]
		Later oarlock.Timers
	}
	firstRow struct {
		Index uint64 // of the entry that has written the row
		Text  string
	}
	secondState struct {
		oarlock.Topics
		Rows   oarlock.Table[string, row]
		Later  oarlock.Timers
		Extras oarlock.Fill
	}
	row struct {
		Index uint64
		Text  string
		Extra int // only the fill sets it
	}

	// An edit does its parts in the order of its fields.
	edit struct {
		Clears      bool
		Put, Delete []string
		TextBytes   int
		Timer       string // the key of a row that a timer writes
		Fails       bool
	}
	// A span has either a prefix, or two ends.
	span struct{ Prefix, From, To string }
)

func (s span) has(key string) bool {
	return strings.HasPrefix(key, s.Prefix) && key >= s.From && (s.To == "" || key < s.To)
}

var errRefused = errors.New("refused")

// A program is one release of the application.
type program[S, V any] struct {
	model *oarlock.Model[S, struct{}, struct{}]
	edit  *oarlock.Command[S, edit, uint64]
	dump  *oarlock.Query[bool, map[string]V]
	await *oarlock.Query[string, V]
	watch *oarlock.Watch[span, string, V]
	runs  atomic.Int64 // of the watch's function
}

func newProgram[S, V any](empty S, fields func(S) (*oarlock.Table[string, V], *oarlock.Timers), newRow func(firstRow) V) *program[S, V] {
	p := &program[S, V]{model: oarlock.ModelOf(empty).Named("watched").Errors(errRefused).Since(1)}
	tableOf := func(s S) *oarlock.Table[string, V] {
		table, _ := fields(s)
		return table
	}
	p.model.OnTimer("Later", func(s S, e oarlock.Entry, key string) { tableOf(s).Put(key, newRow(firstRow{e.Index, "timer"})) })
	p.edit = oarlock.NewCommand(p.model, "edit", func(s S, e oarlock.Entry, c edit) (uint64, error) {
		table, timers := fields(s)
		if c.Clears {
			table.Clear()
		}
		keys := map[string]bool{}
		for _, key := range c.Put {
			keys[key] = true
			table.Put(key, newRow(firstRow{e.Index, "overwritten"}))
		}
		for key := range keys { // Each replica has another order.
			table.Put(key, newRow(firstRow{e.Index, strings.Repeat("x", c.TextBytes)}))
		}
		for _, key := range c.Delete {
			table.Delete(key)
		}
		if c.Timer != "" {
			timers.Set(e, c.Timer, 30*time.Millisecond)
		}
		if c.Fails {
			return 0, errRefused
		}
		return e.Index, nil
	})
	p.dump = oarlock.NewQuery(p.model, "dump", func(s S, _ bool) (map[string]V, error) { return maps.Collect(tableOf(s).All()), nil })
	p.await = oarlock.NewQuery(p.model, "await", func(s S, key string) (V, error) {
		found, exists := tableOf(s).Get(key)
		if !exists {
			return found, oarlock.NotYet("a topic that no command marks")
		}
		return found, nil
	})
	p.watch = oarlock.NewWatch(p.model, "rows", "Rows", func(s S, of span) oarlock.Range[string, V] {
		p.runs.Add(1)
		if of.To != "" {
			return tableOf(s).AtLeast(of.From).Below(of.To)
		}
		return tableOf(s).StartsWith(of.Prefix, 1)
	})
	return p
}

func firstRelease() *program[*firstState, firstRow] {
	fields := func(s *firstState) (*oarlock.Table[string, firstRow], *oarlock.Timers) { return &s.Rows, &s.Later }
	return newProgram(&firstState{}, fields, func(r firstRow) firstRow { return r })
}

// secondRelease has a migration and a fill.
func secondRelease() *program[*secondState, row] {
	fields := func(s *secondState) (*oarlock.Table[string, row], *oarlock.Timers) { return &s.Rows, &s.Later }
	p := newProgram(&secondState{}, fields, func(r firstRow) row { return row{Index: r.Index, Text: r.Text} })
	p.model.Version(2, func(s *secondState, e oarlock.Entry) error {
		s.Rows.Put("a/migrated", row{Index: e.Index})
		return nil
	}, nil)
	oarlock.NewFill(p.model, "Extras", "Rows", func(_ string, r row) (row, error) {
		r.Extra++
		return r, nil
	}).BatchRows(2)
	return p
}

type asker interface {
	Query(ctx context.Context, query []byte, consistency ...oarlock.Consistency) ([]byte, error)
}

// atServer reads the state of one server.
type atServer struct{ *server.Server }

func (s atServer) Query(ctx context.Context, query []byte, consistency ...oarlock.Consistency) ([]byte, error) {
	if s.Server == nil {
		return nil, server.ErrClosed
	}
	return s.Server.Query(ctx, raft.DefaultGroup, query, consistency...)
}

// atMachine reads a state machine directly.
type atMachine struct{ oarlock.StateMachine }

func (m atMachine) Query(_ context.Context, query []byte, _ ...oarlock.Consistency) ([]byte, error) {
	return m.StateMachine.Query(query)
}
