package server

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/text/logqueue"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// detectedProblem is a problem that is found on demand. Its name stays the same while its message changes.
type detectedProblem struct {
	name string
	err  error
}

// SetProblem reports an ongoing problem that the server cannot detect on its own, such as an expiring certificate.
// Status lists the problem until you call SetProblem with the same name and a nil error. A new or changed message is
// also logged and emitted as an event, and the end is logged. The message should identify the affected file or address
// and say what to do. SetProblem is safe for concurrent use.
func (s *Server) SetProblem(name string, problem error) {
	if s.shared.Problems.Set(name, problem) {
		s.hub.publish([]Event{{Kind: EventProblem, Err: problem}})
	}
}

// PrivateTexts returns the parts of the server's problems, notes and failures that the application has written.
func (p placement) PrivateTexts() []string {
	causes := slices.Concat(p.s.shared.Problems.Causes(), p.s.shared.Notes.Causes())
	for _, g := range p.s.sortedGroups() {
		if err := g.stopCause(); err != nil {
			causes = append(causes, err)
		}
	}
	return panics.PrivateTexts(causes...)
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
	if s.shared.Problems.Set(fmt.Sprint("release of server ", peer), problem) {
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
func (s *Server) problemMessages(kinds *wire.Kinds) []string {
	all := s.shared.Problems.Messages(kinds)
	for _, p := range s.detectProblems() {
		all = append(all, kinds.Add(p.err))
	}
	return all
}

// detectProblems returns the current problems of the logger and of the connections to peers and clients, and any unopened groups.
func (s *Server) detectProblems() (all []detectedProblem) {
	add := func(name string, err error) { all = append(all, detectedProblem{name, err}) }
	if stopped := s.stoppedShardsProblem(); stopped != "" {
		add("shards", wire.KindShardsStopped.Mark(errors.New(stopped)))
	}
	if err := s.shared.GateProblem(); err != nil {
		add("gate", err)
	}
	// Leave out shards: package shardhost reports the ones that it cannot open.
	if unopened := slices.DeleteFunc(s.unopenedGroups(), s.shared.CatalogOwns); len(unopened) > 0 {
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
	var before []detectedProblem
	for range clock.Ticks(s.Done(), statusWatchInterval) {
		s.brokenLinks()
		now := s.detectProblems()
		for _, old := range before {
			if !slices.ContainsFunc(now, func(p detectedProblem) bool { return p.name == old.name }) && !s.isStopping() {
				s.shared.LogResolved(old.err)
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
		s.shared.Problems.Set("stored groups", fmt.Errorf("cannot list the groups in this server's store, so groups "+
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
