package remote

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/raft"
)

// slowServerWait limits the wait for a server whose answer is optional, so that a hung server cannot delay its own
// replacement for long.
const slowServerWait = time.Second

// SlowServerWait returns slowServerWait, but at most half of the time that ctx has left.
func SlowServerWait(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(slowServerWait, time.Until(deadline)/2)
	}
	return slowServerWait
}

// Survey asks many servers the same question at once, and each address only once. Use a Survey for one call of Answers
// or All.
type Survey struct {
	Question
	// Addresses are the servers at which the survey begins.
	Addresses []string
	// Discover reports whether to ask a member that an answer names. If it is nil, only Addresses are asked.
	Discover func(from *Answer, member raft.ServerID) bool
	// Skip has addresses that are known not to answer. Each gets its error as the answer, without a wait.
	Skip map[string]error

	earlier []Answer         // the answers of a survey that this one continues; their servers are not asked again
	asked   map[string]int   // the position of each address in the order of asking
	end     <-chan time.Time // fires when the survey must stop waiting; nil until EndWithin is called
	wait    time.Duration    // the argument of EndWithin
}

// EveryMember is the Survey.Discover that asks all members.
func EveryMember(*Answer, raft.ServerID) bool { return true }

// EndWithin reports that the caller has enough answers, and ends the survey once the others have made no progress for
// that long. Servers that are sending pages may still finish. Call it from the loop over Answers. Only the first call counts.
func (s *Survey) EndWithin(wait time.Duration) {
	if s.end == nil {
		s.end, s.wait = time.After(wait), wait
	}
}

// Answers yields each answer as it arrives. Leaving the loop cancels the remaining requests. If ctx ends, the remaining
// requests yield errors.
func (s *Survey) Answers(ctx context.Context) iter.Seq[Answer] {
	return func(yield func(Answer) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		r := &requests{answers: make(chan Answer), abandoned: make(chan struct{}), moved: make(chan struct{}, 1)}
		ctx = progress.Watch(ctx, r.noteProgress)
		defer close(r.abandoned)
		s.asked = make(map[string]int)
		for i := range s.earlier {
			s.asked[s.earlier[i].Address] = i
		}
		for _, address := range s.Addresses {
			s.start(ctx, r, address)
		}
		for ended := false; r.pending > 0 && (!ended || r.paging.Load() > 0); {
			select {
			case <-s.end:
				ended = true
			case <-r.moved:
				if s.end != nil && !ended {
					s.end = time.After(s.wait)
				}
			case a := <-r.answers:
				r.pending--
				if a.Paged {
					r.paging.Add(-1)
				}
				if !yield(a) {
					return
				}
				s.discover(ctx, r, &a)
			}
		}
	}
}

// All waits for every answer, and returns them in the order in which the servers were asked.
func (s *Survey) All(ctx context.Context) []Answer {
	return slices.SortedFunc(s.Answers(ctx), func(a, b Answer) int { return cmp.Compare(s.asked[a.Address], s.asked[b.Address]) })
}

// requests are the status requests of a running survey.
type requests struct {
	answers   chan Answer
	abandoned chan struct{} // closed when the survey reads no further answer
	moved     chan struct{} // signals that a request has made progress; has capacity 1
	pending   int
	paging    atomic.Int32 // the number of pending servers that are sending their status in pages
}

func (r *requests) noteProgress() { chans.Notify(r.moved) }

// start asks a server in the background, unless the survey has already asked it.
func (s *Survey) start(ctx context.Context, r *requests, address string) {
	if _, asked := s.asked[address]; asked {
		return
	}
	s.asked[address] = len(s.asked)
	r.pending++
	a := Answer{Address: address, Err: s.Skip[address]}
	go func() {
		if a.Err == nil {
			a = s.ask(ctx, address, func() { r.paging.Add(1) })
		}
		select {
		case r.answers <- a:
		case <-r.abandoned:
		}
	}()
}

func (s *Survey) discover(ctx context.Context, r *requests, from *Answer) {
	for _, m := range from.Members {
		if m.Address != "" && s.Discover != nil && s.Discover(from, raft.ServerID(m.ID)) {
			s.start(ctx, r, m.Address)
		}
	}
}
