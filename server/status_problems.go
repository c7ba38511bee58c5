package server

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/text/logqueue"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// listedProblem is an entry of a problemSet.
type listedProblem struct {
	err   error
	group raft.GroupID // the group whose closing clears the problem; 0 for a server-wide problem
}

// problemSet holds the problems of a server that an operator must solve, by name. All replicas share it.
type problemSet struct {
	mu     sync.Mutex
	byName map[string]listedProblem
	// These functions are set before the first use, and may be nil.
	ended func(problem error) // is called with mu held when a problem's message has left the list
}

// detectedProblem is a problem that is found on demand. Its name stays the same while its message changes.
type detectedProblem struct {
	name string
	err  error
}

// set records a problem, or removes it if the error is nil. It reports whether the problem is new or its message has
// changed.
func (t *problemSet) set(name string, problem error) bool { return t.setForGroup(0, name, problem) }

// setForGroup is like set, for a problem that ends when a group is closed. The name must contain the group's id.
func (t *problemSet) setForGroup(group raft.GroupID, name string, problem error) bool {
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
func (t *problemSet) remove(name string) {
	old := t.byName[name].err
	delete(t.byName, name)
	if old != nil && t.ended != nil && !t.lists(old.Error()) {
		t.ended(old)
	}
}

// withdraw removes a problem that has not ended, because a worse report takes its place.
func (t *problemSet) withdraw(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byName, name)
}

// logResolved logs the end of a problem. It emits no event, because users count and alert on EventProblem.
func (s *shared) logResolved(problem error) {
	s.logInfo("resolved: "+EventProblem.String(), "error", problem)
}

func (s *shared) logInfo(message string, attributes ...any) {
	defer func() { _ = recover() }() // If the logger panics, only this line is lost.
	if s.logger != nil {
		s.logger.Info(message, attributes...)
	}
}

// hasMessage reports whether any recorded problem has the given message.
func (t *problemSet) hasMessage(message string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lists(message)
}

func (t *problemSet) lists(message string) bool {
	for _, p := range t.byName {
		if p.err.Error() == message {
			return true
		}
	}
	return false
}

// clearGroup removes the problems of a group that was closed.
func (t *problemSet) clearGroup(id raft.GroupID) {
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

// messages returns the recorded problems, sorted by name, followed by the detected ones. Equal messages appear once.
func (t *problemSet) messages() (all []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, name := range slices.Sorted(maps.Keys(t.byName)) {
		if len(all) == problemsListedMax {
			return append(all, fmt.Sprintf("%d more problems are not listed", len(t.byName)-i))
		}
		if message := t.byName[name].err.Error(); !slices.Contains(all, message) {
			all = append(all, message)
		}
	}
	return all
}

// setProblem lists a problem of this replica in the server's status, or removes it if the error is nil. It reports whether
// the problem is new or has changed. The name must contain the group's id.
func (r *replica) setProblem(name string, problem error) bool {
	return r.shared.problems.setForGroup(r.group.ID, name, problem)
}

// SetProblem reports an ongoing problem that the server cannot detect on its own, such as an expiring certificate.
// Status lists the problem until you call SetProblem with the same name and a nil error. A new or changed message is
// also logged and emitted as an event, and the end is logged. The message should identify the affected file or address
// and say what to do. SetProblem is safe for concurrent use.
func (s *Server) SetProblem(name string, problem error) {
	if s.shared.problems.set(name, problem) {
		s.hub.publish([]Event{{Kind: EventProblem, Err: problem}})
	}
}

// PrivateTexts returns the parts of the server's problems, notes and failures that the application has written.
func (p placement) PrivateTexts() []string {
	causes := slices.Concat(p.s.shared.problems.causes(), p.s.shared.notes.causes())
	for _, g := range p.s.sortedGroups() {
		if err := g.stopCause(); err != nil {
			causes = append(causes, err)
		}
	}
	return panics.PrivateTexts(causes...)
}

func (t *problemSet) causes() (all []error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.byName {
		all = append(all, p.err)
	}
	return all
}

// peerHandler adapts a Server to the handler interfaces of its transport.
type peerHandler struct{ *Server }

var _ transport.ProblemHandler = peerHandler{}

// PeerTrouble implements transport.ProblemHandler.
func (s peerHandler) PeerTrouble(peer raft.ServerID, _ raft.StoreID, problem error) {
	if problem != nil && s.sharesGroupWith(peer) {
		s.hub.publish([]Event{{Kind: EventProblem, Server: peer, Err: problem}})
	}
}

// ReleaseRefused lists the refusal of a peer's release, for package tcp. The peer need not be a member yet: the refusal keeps
// a new cluster from starting, and a server from joining.
func (s peerHandler) ReleaseRefused(peer raft.ServerID, problem error) {
	if s.shared.problems.set(fmt.Sprint("release of server ", peer), problem) {
		s.hub.publish([]Event{{Kind: EventProblem, Server: peer, Err: problem}})
	}
}

// sharesGroupWith reports whether this server and a peer are members of the same group. A missing connection to any
// other server is not a problem.
func (s *Server) sharesGroupWith(peer raft.ServerID) bool {
	for _, g := range s.sortedGroups() {
		st := g.status()
		_, peerIsMember := st.Membership.Member(peer)
		takesPart := st.Born && !st.Removed && st.Refusal == ""
		if peerIsMember && takesPart {
			return true
		}
	}
	return false
}

// problemMessages returns Status.Troubles: the listed problems, followed by the detected ones.
func (s *Server) problemMessages() []string {
	all := s.shared.problems.messages()
	for _, p := range s.detectProblems() {
		all = append(all, p.err.Error())
	}
	return all
}

// detectProblems returns the current problems of the logger and of the connections to peers and clients, and any unopened groups.
func (s *Server) detectProblems() (all []detectedProblem) {
	add := func(name string, err error) { all = append(all, detectedProblem{name, err}) }
	if stopped := s.stoppedShardsProblem(); stopped != "" {
		add("shards", errors.New(stopped))
	}
	if err := s.shared.gateProblem(); err != nil {
		add("gate", err)
	}
	// Leave out shards: package shardhost reports the ones that it cannot open.
	if unopened := slices.DeleteFunc(s.unopenedGroups(), s.shared.catalogOwns); len(unopened) > 0 {
		add("unopened", fmt.Errorf("groups %s are in this server's store, but not open, so this server does not count "+
			"towards their majorities; the application must open them after every start", wire.NameGroups(unopened)))
	}
	if err := logqueue.Of(s.options.Logger).Problem(); err != nil {
		add("logger", err)
	}
	if err := s.clients.Problem(); err != nil {
		add("clients", err)
	}
	for _, p := range s.options.Transport.Status().Peers {
		if p.Trouble != "" && s.sharesGroupWith(p.ID) {
			add(fmt.Sprint("peer ", p.ID), errors.New(p.Trouble))
		}
	}
	return all
}

// statusWatchInterval is the time between two rounds of watchStatus.
const statusWatchInterval = time.Second

// watchStatus notices what no event reports, until the server stops: since when a link is broken, and that a detected
// problem has ended.
func (s *Server) watchStatus() {
	ticker := time.NewTicker(statusWatchInterval)
	defer ticker.Stop()
	var before []detectedProblem
	for {
		select {
		case <-ticker.C:
		case <-s.Done():
			return
		}
		s.brokenLinks()
		now := s.detectProblems()
		for _, old := range before {
			if !slices.ContainsFunc(now, func(p detectedProblem) bool { return p.name == old.name }) && !s.isStopping() {
				s.shared.logResolved(old.err)
			}
		}
		before = now
	}
}

// listStoredGroups reads the ids of the groups in the log. It runs once, before any group is open, so that Status never
// waits for the disk.
func (s *Server) listStoredGroups() {
	list := func() (err error) {
		defer panics.Recover(func() string { return "list the log's groups" }, &err)
		all, err := s.options.Log.Groups()
		for _, id := range all {
			s.unopened.set(id, id == s.options.Group.ID || !s.hasLeftStoredGroup(id))
			s.awaited.set(id, s.unopened.has(id), s.clock.Now())
		}
		return err
	}
	// The groups that the application opens work without the list, so a failure is reported but stops nothing.
	if err := list(); err != nil {
		s.shared.problems.set("stored groups", fmt.Errorf("cannot list the groups in this server's store, so groups "+
			"that are not open go unnoticed; check the store, and restart the server: %w", err))
	}
}

// hasLeftStoredGroup reports whether the group's log shows that this server was removed. The application need not open
// such a group any more. If the log cannot be read, the group counts as needed, and OpenGroup reports the cause.
func (s *Server) hasLeftStoredGroup(id raft.GroupID) bool {
	left, unborn, err := s.shared.InspectStored(id)
	if err != nil {
		s.stopAfterStoreFailure(err)
	}
	s.unborn.set(id, unborn)
	return left
}

// InspectStored reports whether this server has left a stored group, and whether the group's bootstrap is incomplete. It
// is called at startup. An error means that the store has failed.
func (s *shared) InspectStored(id raft.GroupID) (left, unborn bool, _ error) {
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

// unopenedGroups returns the groups that are in the log but not open.
func (s *Server) unopenedGroups() []raft.GroupID { return s.unopened.sorted() }

// firstUnopenedGroup returns the lowest of the unopened groups that have completed their bootstrap, or 0.
func (s *Server) firstUnopenedGroup() raft.GroupID {
	for _, id := range s.unopenedGroups() {
		if !s.unborn.has(id) {
			return id
		}
	}
	return 0
}

// groupSet is a set of group ids that may be used from any goroutine.
type groupSet struct {
	mu  sync.Mutex
	ids map[raft.GroupID]bool
}

func (t *groupSet) set(id raft.GroupID, in bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ids == nil {
		t.ids = make(map[raft.GroupID]bool)
	}
	if in {
		t.ids[id] = true
	} else {
		delete(t.ids, id)
	}
}

func (t *groupSet) has(id raft.GroupID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ids[id]
}

func (t *groupSet) sorted() []raft.GroupID {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Sorted(maps.Keys(t.ids))
}

// expiries holds the expiry times that SetExpiry has recorded, by name.
type expiries struct {
	mu        sync.Mutex
	byName    map[string]time.Time
	lifetimes map[string]time.Duration
}

// SetExpiry records the expiry time of a resource that the server depends on, such as a certificate. Status and the
// metrics report the time under the given name. Call SetExpiry again with the same name to update the time, or with the
// zero time to remove it. SetExpiry does not raise a warning; use SetProblem for that. It is safe for concurrent use.
func (s *Server) SetExpiry(name string, at time.Time) {
	e := &s.expiries
	e.mu.Lock()
	defer e.mu.Unlock()
	if at.IsZero() {
		delete(e.byName, name)
		delete(e.lifetimes, name)
		return
	}
	if e.byName == nil {
		e.byName = make(map[string]time.Time)
	}
	e.byName[name] = at
}

// SetLifetime records the total validity period of a resource that was passed to SetExpiry, so that alerts for a
// short-lived resource can fire closer to its expiry. It is safe for concurrent use.
func (s *Server) SetLifetime(name string, lifetime time.Duration) {
	e := &s.expiries
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.lifetimes == nil {
		e.lifetimes = make(map[string]time.Duration)
	}
	e.lifetimes[name] = lifetime
}

func (e *expiries) status() (map[string]time.Time, map[string]time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return maps.Clone(e.byName), maps.Clone(e.lifetimes)
}

// stoppingProblem names the status entry of a server that is closing but may still be serving as leader. The entry
// keeps a tool that waits for a restart from mistaking the old process for the new one.
const stoppingProblem = "stopping"

var errStopping = errors.New("shutting down; if this server is the leader, it first tries to transfer leadership")

// beginStopping lists the problem of a server that is closing.
func (t *problemSet) beginStopping() { t.set(stoppingProblem, errStopping) }

// isStopping reports whether beginStopping has been called.
func (t *problemSet) isStopping() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byName[stoppingProblem].err != nil
}
