package oarlock

import (
	"bytes"
	"sync"
)

// sharedAnswers lets the readers of one range at one position share the answer of a view. After a write, they all wake at once.
type sharedAnswers struct {
	mu      sync.Mutex
	byQuery map[string]func() ([]byte, error)
	bytes   int
}

const (
	// sharedBytesMax limits what a view keeps. The answers that are being computed can exceed it.
	sharedBytesMax = 4 << 20
	// sharedOverheadBytes is the memory of an element of byQuery, apart from the query and its answer.
	sharedOverheadBytes = 256
)

// answer calls run, unless an equal query has done so. A panic of run reaches each caller.
func (s *sharedAnswers) answer(query []byte, run func(query []byte) ([]byte, error)) ([]byte, error) {
	shared := s.find(query, run)
	if shared == nil {
		return run(query)
	}
	answer, err := shared()
	return bytes.Clone(answer), err // Each caller owns its bytes.
}

// find returns nil if the query is new, and has no space.
func (s *sharedAnswers) find(query []byte, run func(query []byte) ([]byte, error)) func() ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if shared := s.byQuery[string(query)]; shared != nil || s.bytes > sharedBytesMax {
		return shared
	}
	if s.byQuery == nil {
		s.byQuery = map[string]func() ([]byte, error){}
	}
	key := string(query)
	s.bytes += len(key) + sharedOverheadBytes
	s.byQuery[key] = sync.OnceValues(func() ([]byte, error) {
		answer, err := run([]byte(key))
		s.mu.Lock()
		defer s.mu.Unlock()
		s.bytes += cap(answer)
		return answer, err
	})
	return s.byQuery[key]
}
