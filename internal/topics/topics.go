// Package topics records which topics a state machine has marked as changed. It implements statemachine.Topics.
// Applications only mark topics; servers and tests use this package to read the marks.
package topics

import "hash/maphash"

// Key is the hash of a topic. A collision is harmless: it only makes a waiting query run again unnecessarily.
type Key uint64

var seed = maphash.MakeSeed()

// KeyOf returns the key of a topic. Keys are valid only within one process.
func KeyOf(topic string) Key { return Key(maphash.String(seed, topic)) }

// keysMax is the most marks that a Set stores, which take 8 MiB. If there are more, every topic counts as changed.
const keysMax = 1 << 20

// Set collects the topics that were marked since Begin. The zero value records nothing, so marking a topic costs nothing
// while no query is waiting. A Set is not safe for concurrent use.
type Set struct {
	recording bool
	keys      []Key
}

// Begin discards earlier marks and starts to record.
func (s *Set) Begin() { s.recording, s.keys = true, s.keys[:0] }

// Add marks a topic.
func (s *Set) Add(topic string) {
	if s.recording {
		s.add(KeyOf(topic))
	}
}

// AddBytes is like Add, but takes the topic as a byte slice.
func (s *Set) AddBytes(topic []byte) {
	if s.recording {
		s.add(Key(maphash.Bytes(seed, topic)))
	}
}

func (s *Set) add(k Key) {
	if len(s.keys) == keysMax {
		*s = Set{}
		return
	}
	s.keys = append(s.keys, k)
}

// End stops recording and returns the keys of the topics marked since Begin. The slice is valid until the next Begin. If all is
// true, the caller must treat every topic as changed: there were too many marks, or the state machine has overwritten its Set.
func (s *Set) End() (keys []Key, all bool) {
	all, s.recording = !s.recording, false
	return s.keys, all
}
