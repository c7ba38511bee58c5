package node

import (
	"fmt"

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
	var initial []raft.Member
	for _, id := range g.Founders {
		address, known := s.Server.Addresses[id]
		if !known {
			return o, fmt.Errorf("initial members of group %d: %w", g.ID, s.Invalid("member", "there is no member %d", id))
		}
		if containsServer(initial, id) {
			return o, fmt.Errorf("initial members of group %d: server %d is listed twice", g.ID, id)
		}
		initial = append(initial, raft.Member{ID: id, Address: address})
	}
	if err := AdmitGroup(s, g.ID); err != nil {
		return o, err
	}
	// A joined store may replace a lost disk, so it bootstraps only groups that are declared to be new.
	joined, err := s.Self.Dir.Joined()
	if containsServer(initial, s.Self.ID) && (!joined || g.New) {
		o.Founders = sortByID(initial)
	}
	return o, err
}

// AdmitGroup marks the data directory before an additional group is opened. The mark blocks repairs, which would bring
// back only the default group.
func AdmitGroup(s *Spec, id raft.GroupID) error {
	switch {
	case id == raft.DefaultGroup:
		return nil
	case s.Log.Repair:
		return s.Invalid("log.repair", "repair supports only the default group: set this key to false to open group %d", id)
	case s.Log.Kind == LogMemory:
		return nil
	}
	return s.Self.Dir.MarkSeveralGroups()
}

// OpenGroup opens an additional group. Repairs are off on a node with several groups, so the server is never replaced.
func (n *Node) OpenGroup(g Group) error {
	if n.spec == nil {
		return fmt.Errorf("group %d: a server that was not opened from a configuration has only the default group", g.ID)
	}
	options, err := GroupOptions(n.spec, g)
	if err != nil {
		return err
	}
	return n.Server().OpenGroup(options)
}
