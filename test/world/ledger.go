//go:build linux

package world

import (
	"fmt"
	"slices"
	"sort"
	"time"
)

// wordBytes is the length of a word. Every write appends a unique word to its group's value, and returns the value's
// length. So each result gives the write's position, each read shows the order of all writes, and linearizability can be
// checked in one pass.
const wordBytes = 6

// moment is a point in time, measured from the start of the virtual system. Clock faults do not affect it.
type moment = time.Duration

// write is one call that appends a word.
type write struct {
	word     string
	began    moment
	refused  bool   // the call has reported that it had no effect
	position int    // the word's position in the value, from 1; 0 until a result or read reveals it
	index    uint64 // the write's log index; 0 if the call has not returned it
}

// era is the history of one value between two replacements of the state, such as rollbacks.
type era struct {
	began  moment
	words  []string // the value's words in order; "" where the word is not known yet
	writes map[string]*write
	known  []knownLength // the observed lengths of the value, in ascending order
}

// knownLength records that the value had at least this many words at the given time.
type knownLength struct {
	at    moment
	words int
}

func newEra(began moment, value string) *era {
	e := &era{began: began, words: split(value), writes: map[string]*write{}}
	e.known = []knownLength{{0, len(e.words)}}
	return e
}

// rewind returns the era that begins now, with disk images that were taken when the value was read. A write whose outcome
// was unknown then may be in their logs, and can still be executed.
func (e *era) rewind(value string, readAt, now moment) *era {
	next := newEra(now, value)
	for word, w := range e.writes {
		wasPending := w.began <= readAt && w.index == 0 && !w.refused && !slices.Contains(next.words, word)
		if wasPending {
			next.begin(word, w.began)
		}
	}
	return next
}

func split(value string) (words []string) {
	for chunk := range slices.Chunk([]byte(value), wordBytes) {
		words = append(words, string(chunk))
	}
	return words
}

// lengthAt returns the number of words that the value was known to have before the given time.
func (e *era) lengthAt(at moment) int {
	return e.known[max(0, sort.Search(len(e.known), func(i int) bool { return e.known[i].at >= at })-1)].words
}

func (e *era) length() int { return e.known[len(e.known)-1].words }

func (e *era) begin(word string, now moment) *write {
	e.writes[word] = &write{word: word, began: now}
	return e.writes[word]
}

// refuse records that w was reported as not applied. It returns an error if w's word has already been seen in the value.
func (e *era) refuse(w *write) error {
	w.refused = true
	if w.position != 0 {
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

// admits returns an error if the recorded history rules out that word was at position by the given time.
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
	case w == nil: // The word is part of the era's initial value.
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
	e.words[position-1] = word
	if e.writes[word] != nil {
		e.writes[word].position = position
	}
}

func (e *era) learn(words int, now moment) {
	if words > e.length() {
		e.known = append(e.known, knownLength{now, words})
	}
}

// explain checks value against the recorded history. It returns an error if the group cannot have had that value at any
// time between from and to.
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

// observe checks a committed value as explain does, and then records it, so that all later values must agree with it.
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

// ledger records the writes to one group's test value, so that results and reads can be checked against them.
type ledger struct {
	name string
	eras []*era
}

func (l *ledger) current() *era { return l.eras[len(l.eras)-1] }

func (l *ledger) eraAt(at moment) *era {
	return l.eras[max(0, sort.Search(len(l.eras), func(i int) bool { return l.eras[i].began > at })-1)]
}

// observeRead checks the result of a read. It accepts the value of any time between from and now, even from before a
// rollback in that period.
func (l *ledger) observeRead(value string, from, now moment) error {
	err := l.current().observe(value, from, now, now)
	for i := len(l.eras) - 1; err != nil && i > 0 && from < l.eras[i].began; i-- {
		if l.eras[i-1].explain(value, from, now) == nil {
			return nil
		}
	}
	return err
}

// hadPrefix reports whether value is a prefix of the value in any era. A replica that is replaying its log can return
// such a prefix, even one shorter than the era's initial value.
func (l *ledger) hadPrefix(value string) bool {
	words := split(value)
	return slices.ContainsFunc(l.eras, func(e *era) bool { return len(words) <= len(e.words) && slices.Equal(words, e.words[:len(words)]) })
}
