package node

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// Group describes a group other than the default group. The fields are those of config.Group.
type Group struct {
	ID           raft.GroupID
	StateMachine statemachine.StateMachine
	Founders     []raft.ServerID
	New          bool
}

// GroupOptions returns the options with which the member opens a group. It also calls AdmitGroup.
func GroupOptions(s *Spec, g Group) (server.GroupOptions, error) {
	o := s.Server.Group
	o.ID, o.StateMachine, o.Founders = g.ID, g.StateMachine, nil
	// A store that has joined the cluster may be replacing a lost disk, so it bootstraps a group only if g.New is set.
	// During a repair it never does, because the program may set g.New at every start.
	joined, err := s.Self.Dir.Joined()
	_, _, repairing, repairErr := s.Self.Dir.PendingRepair()
	if err := cmp.Or(err, repairErr); err != nil {
		return o, err
	}
	mayBootstrap := !joined || g.New && !repairing
	initial, err := initialMembers(s, g, mayBootstrap)
	if err != nil {
		return o, fmt.Errorf("initial members of group %d: %w", g.ID, err)
	}
	if s.Log.Repair && g.ID != raft.DefaultGroup && hasOwnStorage(g.StateMachine) {
		return o, s.Invalid("log.repair", "the state machine of group %d has storage of its own, which a repair cannot empty: "+
			"set this key to false, and use `oarlock repair`", g.ID)
	}
	if mayBootstrap && containsServer(initial, s.Self.ID) {
		o.Founders = sortByID(initial)
	}
	return o, AdmitGroup(s, g.ID)
}

// initialMembers returns a group's initial members with their configured addresses. An id that the configuration lacks
// is an error only if the store may bootstrap the group and has never opened it. Otherwise such an id makes the result
// nil: a program passes the same ids at every start, even after one of those servers has left the cluster.
func initialMembers(s *Spec, g Group, mayBootstrap bool) (initial []raft.Member, err error) {
	for _, id := range g.Founders {
		if containsServer(initial, id) {
			return nil, fmt.Errorf("server %d is listed twice", id)
		}
		address, known := s.Server.Addresses[id]
		if !known {
			if opened, err := s.Self.Dir.HasGroup(g.ID); opened || !mayBootstrap || err != nil {
				return nil, err
			}
			return nil, s.Invalid("member", "there is no member %d", id)
		}
		initial = append(initial, raft.Member{ID: id, Address: address})
	}
	return initial, nil
}

// AdmitGroup records an additional group in the data directory before it is opened, so that a repair knows it.
func AdmitGroup(s *Spec, id raft.GroupID) error {
	if s.Log.Kind == LogMemory {
		return nil
	}
	return s.Self.Dir.RecordGroups(id)
}

// hasAdditionalGroups reports whether the program has opened a group besides the default group. The catalog and the
// shards do not count, because the server opens those itself.
func hasAdditionalGroups(s *Server) bool {
	hasCatalog := s.shards.Catalog() != nil
	return slices.ContainsFunc(s.Status().Groups, func(g server.GroupStatus) bool {
		return g.Group != raft.DefaultGroup && (g.Group < catalog.Group || !hasCatalog)
	})
}

// OpenGroup opens an additional group. The node never has to reopen the group: if a node with several groups needs a
// repair, it stops instead of replacing its server.
func (n *Node) OpenGroup(g Group) error {
	if n.spec == nil {
		return fmt.Errorf("group %d: a server that was not opened from a configuration has only the default group", g.ID)
	}
	if n.Waiting() {
		return fmt.Errorf("group %d: %w", g.ID, errWaiting)
	}
	options, err := GroupOptions(n.spec, g)
	if err != nil {
		return err
	}
	return n.current.Load().opened.OpenGroup(options)
}

// OpenGroup is like that of the embedded server, but first rescues the group's state if that is necessary. It also applies
// tables.storage.
func (s *Server) OpenGroup(g server.GroupOptions) error {
	if err := s.tables.attach(g.StateMachine); err != nil {
		return fmt.Errorf("group %d: %w", g.ID, err)
	}
	if s.rescue != nil {
		apply.SetLoaded(&g, s.rescue.saveGroup(g.ID, g.StateMachine))
	}
	return s.Server.OpenGroup(g)
}

// StopsStore reports whether a group could not be opened because the store has failed. A start should still try to open its
// other groups, because that rescues their states.
func StopsStore(err error) bool {
	return errors.Is(err, server.ErrFenced) || errors.Is(err, persistentlog.ErrDamaged)
}
