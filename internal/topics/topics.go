// Package topics records which topics a state machine has marked as changed. It is the inside of statemachine.Topics,
// which servers and tests drain, and which applications only write to.
package topics

import "hash/maphash"

// Key is the hash of a topic. If two topics have the same key, a query only runs again without need.
type Key uint64

var seed = maphash.MakeSeed()

// KeyOf returns the key of a topic. Keys are valid only within one process.
func KeyOf(topic string) Key { return Key(maphash.String(seed, topic)) }

// keysMax bounds the memory of a Set to 8 MiB. After more marks, every topic counts as changed.
const keysMax = 1 << 20

// Set collects the topics that were marked since Begin. The zero value records nothing, so that a state machine without
// waiters pays nothing for its marks. A Set is not safe for concurrent use.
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

// AddBytes is like Add.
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

// End stops recording and returns the marks since Begin, which are valid until the next Begin. If all is true, marks
// were lost: there were too many, or the state machine has overwritten its Set.
func (s *Set) End() (keys []Key, all bool) {
	all, s.recording = !s.recording, false
	return s.keys, all
}
