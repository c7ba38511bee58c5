package typed

import (
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/topics"
	"github.com/oarlock/oarlock/internal/watch"
	"github.com/oarlock/oarlock/statemachine"
)

// This file keeps the histories of a state's tables (design/tables.md#watches).

// tableHistory is the part of a table that serves watches.
type tableHistory struct {
	history  *watch.History // nil in a reader, and unless a server records the table
	past     *watch.Past    // set only in a reader, for a table with a declared watch
	polledAt time.Time      // when `oarlock rows --follow` has last read the history; zero if a watch is declared
}

// histories is the part of a State that serves watches.
type histories struct {
	progress watch.Progress      // the server's latest report
	tables   []*table            // those with a history
	topics   statemachine.Topics // for a state that has none
}

// DeclareWatch makes each server keep the history of a table. field is its name in the program, and path identifies it for
// Selection.Watch.
func (c *Codec) DeclareWatch(field string, key, row reflect.Type) (path string, err error) {
	var f reflect.StructField
	if root := c.empty.Type(); root.Kind() == reflect.Struct {
		f, _ = root.FieldByName(field)
	}
	if f.Type == nil || !isTable(f.Type) {
		return "", fmt.Errorf("the state has no table %q; pass the name of its field", field)
	}
	if ownKey, ownRow := tableTypes(f.Type); ownKey != key || ownRow != row {
		return "", fmt.Errorf("the function returns a Range[%s, %s], but the table %s is a Table[%s, %s]; return a range of that table",
			key, row, field, ownKey, ownRow)
	}
	path = stateRoot + "." + storedName(f)
	c.watched = append(c.watched, path)
	return path, nil
}

// LacksTopics reports whether only the watches of the model mark topics.
func (c *Codec) LacksTopics() bool { return c.watched != nil && topicsField(c.empty.Type()) < 0 }

// pollPauseMax is how long a table without a declared watch is recorded after its last poll.
const pollPauseMax = time.Minute

// FollowProgress implements apply.ProgressFollower.
func (s *State) FollowProgress(p watch.Progress) {
	s.SetTime(p.Time)
	if p.Budget == nil {
		return
	}
	h := &s.histories
	h.progress = p
	h.tables = slices.DeleteFunc(h.tables, func(t *table) bool {
		if p.IsReplaced || !t.polledAt.IsZero() && time.Since(t.polledAt) > pollPauseMax {
			t.history.Close()
			t.tableHistory = tableHistory{}
			return true
		}
		t.history.Advance(p.Index)
		return false
	})
	if !p.IsReplaced {
		return
	}
	for _, t := range s.tables.tables {
		if slices.Contains(s.codec.watched, t.path) {
			h.start(t)
		}
	}
}

func (h *histories) start(t *table) {
	t.history = h.progress.Start(t.path, t.sum())
	h.tables = append(h.tables, t)
}

// sum returns the table's share in the hash of the state.
func (t *table) sum() (sum uint64) {
	if t.codec != nil {
		for _, c := range t.codec.columns {
			sum += c.sum
		}
	}
	return sum
}

// save precedes a function that may be undone.
func (h *histories) save() {
	for _, t := range h.tables {
		t.history.Save()
	}
}

// revert follows the undo of that function.
func (h *histories) revert() {
	for _, t := range h.tables {
		t.history.Revert()
	}
}

// EndEntry adds the writes of an entry to the histories. Call it once, after the entry's timers and its command.
func (s *State) EndEntry(index uint64) {
	for _, t := range s.histories.tables {
		if t.history.HasWrites() {
			marks := s.topics
			if marks == nil {
				marks = &s.histories.topics
			}
			t.history.EndEntry(index, t.sum(), (*topics.Set)(marks))
		}
	}
}

// watchedPast returns the history that a declared watch reads, or nil.
func (t *table) watchedPast() *watch.Past {
	if t.history != nil && t.polledAt.IsZero() {
		return t.history.Past()
	}
	return t.past
}
