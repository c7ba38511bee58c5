package server

import (
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// History returns GroupStatus.History of the default group. Unlike GroupStatus, it does not wait for a running turn.
func (p placement) History() string {
	if g := p.s.group(raft.DefaultGroup); g != nil && g.hasHistory() {
		return wire.HistoryText(g.replica.history())
	}
	return ""
}

func (g *group) hasHistory() bool { return g.replica.history() != 0 }

// announcedHistory returns wire.ClientHello.HistoryID. A server that is a member of other groups only must not report that
// it has no history, because clients would then wait for one.
func (s *Server) announcedHistory() *string {
	history := placement{s}.History()
	servesOtherGroup := func(g *group) bool { return g.id != raft.DefaultGroup && g.hasHistory() }
	servesOnlyOtherGroups := history == "" && slices.ContainsFunc(s.sortedGroups(), servesOtherGroup)
	if servesOnlyOtherGroups || s.hasPrivateDefaultGroup() {
		return nil
	}
	return &history
}

// hasPrivateDefaultGroup reports whether the default group has one voter, while a group of the application has several. Each
// of those may have a default group of its own, so that history does not identify the cluster.
func (s *Server) hasPrivateDefaultGroup() bool {
	isShared := func(g *group) bool { return g.replica.voterCount() > 1 && !s.shared.catalogOwns(g.id) }
	own := s.group(raft.DefaultGroup)
	return own != nil && own.replica.voterCount() == 1 && slices.ContainsFunc(s.sortedGroups(), isShared)
}
