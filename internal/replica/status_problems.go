package replica

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// listedProblem is an entry of a ProblemSet.
type listedProblem struct {
	err   error
	group raft.GroupID // the group whose closing clears the problem; 0 for a server-wide problem
}

// ProblemSet holds the problems of a server that an operator must solve, by name. All replicas share it.
type ProblemSet struct {
	mu     sync.Mutex
	byName map[string]listedProblem
	// These functions are set before the first use, and may be nil.
	ended func(problem error) // is called with mu held when a problem's message has left the list
}

// Set records a problem, or removes it if the error is nil. It reports whether the problem is new or its message has
// changed.
func (t *ProblemSet) Set(name string, problem error) bool { return t.SetForGroup(0, name, problem) }

// SetForGroup is like set, for a problem that ends when a group is closed. The name must contain the group's id.
func (t *ProblemSet) SetForGroup(group raft.GroupID, name string, problem error) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if problem == nil {
		t.remove(name)
		return false
	}
	if old := t.byName[name].err; old != nil && old.Error() == problem.Error() {
		return false
	}
	if t.byName == nil {
		t.byName = make(map[string]listedProblem)
	}
	t.byName[name] = listedProblem{problem, group}
	return true
}

// remove ends a problem. The caller holds mu.
func (t *ProblemSet) remove(name string) {
	old := t.byName[name].err
	delete(t.byName, name)
	if old != nil && t.ended != nil && !t.lists(old.Error()) {
		t.ended(old)
	}
}

// withdraw removes a problem that has not ended, because a worse report takes its place.
func (t *ProblemSet) withdraw(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byName, name)
}

// ResolvedEvent returns the event that ends a problem which only an event has reported.
func ResolvedEvent(text string) Event {
	return Event{Kind: EventProblem, Err: wire.KindResolved.Mark(errors.New("resolved: " + text))}
}

// LogResolved logs the end of a problem. It emits no event, because users count and alert on EventProblem.
func (s *Shared) LogResolved(problem error) {
	s.logInfo("resolved: "+EventProblem.String(), "error", problem)
}

func (s *Shared) logInfo(message string, attributes ...any) {
	defer func() { _ = recover() }() // If the logger panics, only this line is lost.
	if s.logger != nil {
		s.logger.Info(message, attributes...)
	}
}

// hasMessage reports whether any recorded problem has the given message.
func (t *ProblemSet) hasMessage(message string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lists(message)
}

func (t *ProblemSet) lists(message string) bool {
	for _, p := range t.byName {
		if p.err.Error() == message {
			return true
		}
	}
	return false
}

// clearGroup removes the problems of a group that was closed.
func (t *ProblemSet) clearGroup(id raft.GroupID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, p := range t.byName {
		if p.group == id {
			t.remove(name)
		}
	}
}

// problemsListedMax limits the problems listed in a status, in case thousands of groups have one each.
const problemsListedMax = 200

// Messages returns the recorded problems, sorted by name, and adds their kinds to kinds. Equal messages appear once.
func (t *ProblemSet) Messages(kinds *wire.Kinds) (all []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, name := range slices.Sorted(maps.Keys(t.byName)) {
		if len(all) == problemsListedMax {
			return append(all, fmt.Sprintf("%d more problems are not listed", len(t.byName)-i))
		}
		if message := kinds.Add(t.byName[name].err); !slices.Contains(all, message) {
			all = append(all, message)
		}
	}
	return all
}

// setProblem lists a problem of this replica in the server's status, or removes it if the error is nil. It reports whether
// the problem is new or has changed. The name must contain the group's id.
func (r *Replica) setProblem(name string, problem error) bool {
	return r.shared.Problems.SetForGroup(r.group.ID, name, problem)
}

// Causes returns the listed problems, in no order.
func (t *ProblemSet) Causes() (all []error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.byName {
		all = append(all, p.err)
	}
	return all
}

// InspectStored reports whether this server has left a stored group, and whether the group's bootstrap is incomplete. It
// is called at startup. An error means that the store has failed.
func (s *Shared) InspectStored(id raft.GroupID) (left, unborn bool, _ error) {
	loaded, err := s.options.Log.Load(id)
	if err != nil {
		return false, false, nil //nolint:nilerr // OpenGroup reports the error.
	}
	if id == wire.CatalogGroup {
		s.storedCatalog.Store(true)
	}
	unborn = !loaded.Birth.Complete && loaded.Snapshot.IsZero()
	if pointer := loaded.Snapshot; pointer.IsErased() {
		if loaded.First <= pointer.Index { // Redo a compaction that a crash has undone. An erased group has no replica to do so.
			if err := s.options.Log.Compact(id, pointer.Index); err != nil {
				return true, false, fmt.Errorf("compact the erased group %d: %w", id, err)
			}
		}
		return true, false, nil
	}
	if loaded.Commit == 0 && loaded.Snapshot.IsZero() && s.wasErasedEarly(id) {
		return true, unborn, nil
	}
	state, err := nodeState(loaded)
	if err != nil {
		return false, unborn, nil //nolint:nilerr // OpenGroup reports the error.
	}
	// Use the newest membership, even if it is not known to be committed. A leader appends the membership without this
	// server only after the joint membership is committed, so the removal cannot be undone.
	newest := membershipAt(state, state.Next-1)
	_, member := newest.Membership.Find(s.identity.Server, s.identity.Store)
	// The initial membership proves nothing, because it lacks every server that joins later.
	isPastBootstrap := newest.Index > 0 || !state.Snapshot.IsZero()
	return isPastBootstrap && !member, unborn, nil
}

// stoppingProblem names the status entry of a server that is closing but may still be serving as leader. The entry
// keeps a tool that waits for a restart from mistaking the old process for the new one.
const stoppingProblem = "stopping"

var errStopping = wire.KindStopping.Mark(errors.New("shutting down; if this server is the leader, it first tries to transfer leadership"))

// BeginStopping lists the problem of a server that is closing.
func (t *ProblemSet) BeginStopping() { t.Set(stoppingProblem, errStopping) }

// IsStopping reports whether BeginStopping has been called.
func (t *ProblemSet) IsStopping() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byName[stoppingProblem].err != nil
}
