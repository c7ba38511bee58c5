package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// ledger is the drill's oracle. Every write appends its own number to the application's state and returns the new
// length, so a state is a list of numbers. The ledger knows only what clients see: calls, results and clocks.
type ledger struct {
	mu        sync.Mutex
	writes    []ledgerWrite // by number
	timelines []timeline    // the last one is the running cluster's
	seen      raft.Index    // the highest index of any response
}

// errLedger marks a state that the cluster cannot have had. sim/mutants looks for this text.
var errLedger = errors.New("the ledger contradicts this state")

// ledgerMoment lies before or after an event. Before it, index is lower than the event's log index. After it, index is
// at least the event's log index.
type ledgerMoment struct {
	time  time.Time
	index raft.Index
}

type writeOutcome int

const (
	writePending writeOutcome = iota
	writeAcknowledged
	writeRefused
	writeUnknown
)

type ledgerWrite struct {
	began, ended ledgerMoment
	outcome      writeOutcome
	position     int // in the state, from 0; only for an acknowledged write
	first, last  int // the timelines in which the write can have been executed
}

// timeline is a period in which the state only grows. A rollback or a restore ends it and begins another.
type timeline struct {
	began, ended ledgerMoment // before the timeline began, and after it ended
	base         int          // the length of the state with which it began
	history      []int        // the latest state that was read from the running cluster
}

// cut describes when the cluster is claimed to have had a state: at some time in a period, after a log entry, or both.
type cut struct {
	from, to time.Time
	index    raft.Index
}

// cutAt returns the promise of a restore to a time.
func cutAt(t time.Time) cut { return cut{from: t.Add(-time.Second), to: t} }

// includes reports whether an event that had ended at m must be in the state.
func (c cut) includes(m ledgerMoment) bool {
	return !c.from.IsZero() && !m.time.After(c.from) || c.index != 0 && m.index <= c.index
}

// excludes reports whether an event that had not begun at m cannot be in the state.
func (c cut) excludes(m ledgerMoment) bool {
	return !c.to.IsZero() && m.time.After(c.to) || c.index != 0 && m.index >= c.index
}

const clockFormat = "15:04:05.000"

func (c cut) String() string {
	return fmt.Sprintf("times %s to %s, entry %d", c.from.Format(clockFormat), c.to.Format(clockFormat), c.index)
}

func (w ledgerWrite) String() string {
	return fmt.Sprintf("began %s after entry %d, ended %s by entry %d",
		w.began.time.Format(clockFormat), w.began.index, w.ended.time.Format(clockFormat), w.ended.index)
}

// wordBytes is the length of one write in the application's state.
const wordBytes = 8

func formatWord(number int) []byte { return fmt.Appendf(nil, "%07d;", number) }

func parseWords(value []byte) (state []int, err error) {
	for word := range slices.Chunk(value, wordBytes) {
		number, err := strconv.Atoi(strings.TrimSuffix(string(word), ";"))
		if err != nil || string(formatWord(number)) != string(word) {
			return nil, fmt.Errorf("%w: nobody wrote %q", errLedger, word)
		}
		state = append(state, number)
	}
	return state, nil
}

func newLedger() *ledger { return &ledger{timelines: make([]timeline, 1)} }

// now returns the present moment. seen is the index of the latest response to the caller, or 0.
func (l *ledger) now(seen raft.Index) ledgerMoment {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.seen = max(l.seen, seen)
	return ledgerMoment{time.Now(), l.seen}
}

// begin records a write that is about to be sent, and returns its number.
func (l *ledger) begin(at ledgerMoment) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	current := len(l.timelines) - 1
	l.writes = append(l.writes, ledgerWrite{began: at, first: current, last: current})
	return len(l.writes) - 1
}

// end records the outcome of a write: the length of the state in bytes, or an error.
func (l *ledger) end(number int, at ledgerMoment, length int, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := &l.writes[number]
	switch w.ended = at; {
	case err == nil:
		w.outcome, w.position = writeAcknowledged, length/wordBytes-1
	case errors.Is(err, client.ErrUnknown):
		w.outcome = writeUnknown
	default:
		w.outcome = writeRefused
	}
}

// count returns the number of writes with an outcome that began in a period.
func (l *ledger) count(outcome writeOutcome, from, to time.Time) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.writes {
		if w.outcome == outcome && !w.began.time.Before(from) && !w.began.time.After(to) {
			n++
		}
	}
	return n
}

// observe checks a state that was read from the running cluster, and adds it to the history.
func (l *ledger) observe(state []int, c cut) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	current := len(l.timelines) - 1
	line := &l.timelines[current]
	err := l.checkIn(current, state, c)
	if err == nil && len(state) < len(line.history) {
		err = fmt.Errorf("it has %d writes, but an earlier read had %d", len(state), len(line.history))
	}
	if err != nil {
		return fmt.Errorf("%w (%s): %w", errLedger, c, err)
	}
	line.history = state
	return nil
}

// check verifies that the cluster had a restored state at a cut. The caller has observed the running cluster since the
// state was saved.
func (l *ledger) check(state []int, c cut) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := fmt.Errorf("%w (%s)", errLedger, c)
	for i, line := range l.timelines {
		running := i == len(l.timelines)-1
		if c.excludes(line.began) || !running && c.includes(line.ended) {
			continue
		}
		err := l.checkIn(i, state, c)
		if err == nil && running && len(state) > len(line.history) {
			err = fmt.Errorf("it has write %d, which the cluster lacks", state[len(line.history)])
		}
		if err == nil {
			return nil
		}
		all = fmt.Errorf("%w; in timeline %d, %w", all, i, err)
	}
	return all
}

// checkIn verifies a state against one timeline. The caller holds mu.
func (l *ledger) checkIn(at int, state []int, c cut) error {
	line := l.timelines[at]
	if len(state) < line.base {
		return fmt.Errorf("it has %d writes, but the timeline began with %d", len(state), line.base)
	}
	found := make(map[int]bool)
	for position, number := range state {
		if position < len(line.history) && line.history[position] != number {
			return fmt.Errorf("position %d has write %d, but the cluster has write %d there", position, number, line.history[position])
		}
		if position < line.base {
			continue
		}
		if number < 0 || number >= len(l.writes) {
			return fmt.Errorf("nobody made write %d", number)
		}
		switch w := l.writes[number]; {
		case found[number]:
			return fmt.Errorf("it has write %d twice", number)
		case w.outcome == writeRefused:
			return fmt.Errorf("it has write %d, which was refused (%s)", number, w)
		case at < w.first || at > w.last:
			return fmt.Errorf("it has write %d, which belongs to timeline %d (%s)", number, w.first, w)
		case c.excludes(w.began):
			return fmt.Errorf("it has write %d, which is too new (%s)", number, w)
		}
		found[number] = true
	}
	for number, w := range l.writes {
		if w.outcome != writeAcknowledged || w.first != at {
			continue
		}
		due := c.includes(w.ended) || w.position < len(state) || found[number]
		if due && (w.position < 0 || w.position >= len(state) || state[w.position] != number) {
			return fmt.Errorf("it has %d writes, and lacks the acknowledged write %d at position %d (%s)", len(state), number, w.position, w)
		}
	}
	return nil
}

// branch begins a timeline whose state was set to base between two moments. No write that began before the second
// moment is pending, and state was read from the cluster after that. It shows on which side those writes fell.
func (l *ledger) branch(base []int, began, ended ledgerMoment, state []int) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	old, next := len(l.timelines)-1, len(l.timelines)
	l.timelines[old].ended = ended
	l.timelines = append(l.timelines, timeline{began: began, base: len(base), history: base})
	added := state[min(len(base), len(state)):]
	for number := range l.writes {
		switch w := &l.writes[number]; {
		case w.outcome != writePending && w.ended.time.Before(began.time):
		case w.began.time.After(ended.time) || slices.Contains(added, number):
			w.first, w.last = next, next
		case w.outcome == writeUnknown:
			w.last = next
		}
	}
	if err := l.checkIn(old, l.timelines[old].history, cut{}); err != nil {
		return fmt.Errorf("%w: before the state was replaced: %w", errLedger, err)
	}
	return nil
}
