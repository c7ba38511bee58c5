//go:build linux

package world

import (
	"fmt"
	"slices"
	"sort"
	"time"
)

// Every write appends a new word to one value, and returns the value's length. So a result names the write's position,
// a read shows all positions, and one pass decides whether the history is linearizable.
const wordBytes = 6

// moment is the time since the system began, by a correct clock.
type moment = time.Duration

// write is one call that appends a word.
type write struct {
	word     string
	began    moment
	refused  bool   // the call has reported that it had no effect
	position int    // counted from 1; 0 until a result or a read shows it
	index    uint64 // of its log entry; 0 if the call has not reported it
}

// era is the history of one value between two replacements of the state, such as rollbacks.
type era struct {
	began  moment
	words  []string // by position; empty where no call has shown the word yet
	writes map[string]*write
	known  []knownLength // in ascending order
}

// knownLength says that a call which ended at a moment has shown so many words.
type knownLength struct {
	at    moment
	words int
}

func newEra(began moment, value string) *era {
	e := &era{began: began, words: split(value), writes: map[string]*write{}}
	e.known = []knownLength{{0, len(e.words)}}
	return e
}

func split(value string) (words []string) {
	for chunk := range slices.Chunk([]byte(value), wordBytes) {
		words = append(words, string(chunk))
	}
	return words
}

// lengthAt returns the number of words that the value had at least, at a moment.
func (e *era) lengthAt(at moment) int {
	return e.known[max(0, sort.Search(len(e.known), func(i int) bool { return e.known[i].at >= at })-1)].words
}

func (e *era) length() int { return e.known[len(e.known)-1].words }

func (e *era) begin(word string, now moment) *write {
	e.writes[word] = &write{word: word, began: now}
	return e.writes[word]
}

// refuse records that a write has reported that it had no effect.
func (e *era) refuse(w *write) error {
	if w.refused = true; w.position != 0 {
		return fmt.Errorf("write %q was refused, but is at position %d", w.word, w.position)
	}
	return nil
}

// acknowledge records the result of a write.
func (e *era) acknowledge(w *write, length int, now moment) error {
	if length%wordBytes != 0 || length <= 0 {
		return fmt.Errorf("write %q has returned the length %d", w.word, length)
	}
	if err := e.admits(w.word, length/wordBytes, now); err != nil {
		return err
	}
	e.place(w.word, length/wordBytes)
	e.learn(length/wordBytes, now)
	return nil
}

// admits returns an error unless the word can have been at the position by the given moment.
func (e *era) admits(word string, position int, by moment) error {
	w, other := e.writes[word], ""
	if position <= len(e.words) {
		other = e.words[position-1]
	}
	switch {
	case other != "" && other != word:
		return fmt.Errorf("position %d has the word %q, but it had %q", position, word, other)
	case w == nil && other == "":
		return fmt.Errorf("position %d has the word %q, which no write of this era has", position, word)
	case w == nil: // The era began with it.
	case w.refused:
		return fmt.Errorf("position %d has the refused write %q", position, word)
	case w.position != 0 && w.position != position:
		return fmt.Errorf("write %q is at the positions %d and %d", word, w.position, position)
	case w.began > by:
		return fmt.Errorf("position %d has write %q, which began %v later", position, word, w.began-by)
	case position <= e.lengthAt(w.began):
		return fmt.Errorf("write %q is at position %d, but %d words were known when it began", word, position, e.lengthAt(w.began))
	}
	return nil
}

func (e *era) place(word string, position int) {
	e.words = append(e.words, make([]string, max(0, position-len(e.words)))...)
	if e.words[position-1] = word; e.writes[word] != nil {
		e.writes[word].position = position
	}
}

func (e *era) learn(words int, now moment) {
	if words > e.length() {
		e.known = append(e.known, knownLength{now, words})
	}
}

// explain returns an error unless the value can have been this one at some moment between from and to.
func (e *era) explain(value string, from, to moment) error {
	words, fresh := split(value), map[string]bool{}
	for i, word := range words {
		if err := e.admits(word, i+1, to); err != nil {
			return err
		}
		if w := e.writes[word]; w != nil && w.position == 0 {
			if fresh[word] {
				return fmt.Errorf("write %q is there twice", word)
			}
			fresh[word] = true
		}
	}
	if due := e.lengthAt(from); len(words) < due {
		return fmt.Errorf("it lacks %d of %d words that were known before", due-len(words), due)
	}
	return nil
}

// observe is explain for a committed value, with which all later ones must agree.
func (e *era) observe(value string, from, to, now moment) error {
	if err := e.explain(value, from, to); err != nil {
		return err
	}
	words := split(value)
	for i, word := range words {
		e.place(word, i+1)
	}
	e.learn(len(words), now)
	return nil
}

// ledger is the history of the value in one group.
type ledger struct {
	name string
	eras []*era
}

func (l *ledger) current() *era { return l.eras[len(l.eras)-1] }

func (l *ledger) eraAt(at moment) *era {
	return l.eras[max(0, sort.Search(len(l.eras), func(i int) bool { return l.eras[i].began > at })-1)]
}

// observeRead checks a read that may show any moment since from, even one of an earlier era.
func (l *ledger) observeRead(value string, from, now moment) error {
	err := l.current().observe(value, from, now, now)
	for i := len(l.eras) - 1; err != nil && i > 0 && from < l.eras[i].began; i-- {
		if l.eras[i-1].explain(value, from, now) == nil {
			return nil
		}
	}
	return err
}

// hadPrefix reports whether a replica that executes its log again can pass through the value. Such a replica may not
// have reached the beginning of any era.
func (l *ledger) hadPrefix(value string) bool {
	words := split(value)
	return slices.ContainsFunc(l.eras, func(e *era) bool { return len(words) <= len(e.words) && slices.Equal(words, e.words[:len(words)]) })
}
