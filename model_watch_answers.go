package oarlock

import (
	"bytes"
	"sync"
)

// sharedAnswers lets the readers of one range at one position share the answer of a view. After a write, they all wake at once.
type sharedAnswers struct {
	mu      sync.Mutex
	byQuery map[string]*sharedAnswer
	bytes   int
}

const (
	// sharedBytesMax limits what a view keeps. The answers that are being computed can exceed it.
	sharedBytesMax = 4 << 20
	// sharedOverheadBytes is the memory of an element of byQuery, apart from the query and its answer.
	sharedOverheadBytes = 256
)

type sharedAnswer struct {
	once     sync.Once
	isKnown  bool // false after a panic
	answer   []byte
	queryErr error
}

// answer calls run, unless an equal query has done so. A panic is not shared, because its stack says where it happened.
func (s *sharedAnswers) answer(query []byte, run func(query []byte) ([]byte, error)) ([]byte, error) {
	shared := s.find(query)
	if shared == nil {
		return run(query)
	}
	shared.once.Do(func() {
		shared.answer, shared.queryErr = run(query)
		shared.isKnown = true
		s.mu.Lock()
		defer s.mu.Unlock()
		s.bytes += cap(shared.answer)
	})
	if !shared.isKnown {
		return run(query)
	}
	return bytes.Clone(shared.answer), shared.queryErr // Each caller owns its bytes.
}

// find returns nil if the query is new, and has no space.
func (s *sharedAnswers) find(query []byte) *sharedAnswer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if shared := s.byQuery[string(query)]; shared != nil || s.bytes > sharedBytesMax {
		return shared
	}
	if s.byQuery == nil {
		s.byQuery = map[string]*sharedAnswer{}
	}
	s.bytes += len(query) + sharedOverheadBytes
	shared := new(sharedAnswer)
	s.byQuery[string(query)] = shared
	return shared
}
