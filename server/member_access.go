package server

import (
	"net"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/revocation"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// accessTransport is a transport that has rules of its own about who may connect. See package internal/node.
type accessTransport interface {
	RestrictClient(conn net.Conn, isMember func(raft.ServerID) bool) wire.RequestCheck
	Revocations() (*revocation.Keeper, revocation.Credentials)
}

func (b clientBackend) Restrict(conn net.Conn) wire.RequestCheck {
	if check := b.checkRevocations(conn); check != nil { // The transport restricts only callers with other credentials.
		return func(wire.Method, raft.GroupID, *raft.MembershipChange) error { return check() }
	}
	if t, ok := b.options.Transport.(accessTransport); ok {
		return t.RestrictClient(conn, b.mayBeMember)
	}
	return nil
}

// mayBeMember reports whether this server knows a server as the member of any group, or knows no members yet.
func (s *Server) mayBeMember(id raft.ServerID) bool {
	if ids := s.memberIDs.Load(); ids == nil || len(*ids) == 0 || (*ids)[id] {
		return true
	}
	// A removed server may still lead a shard that has no replica here, and must report its move to the catalog.
	state := s.shared.CatalogCopy()
	return state != nil && slices.ContainsFunc(state.Groups, func(r *catalog.Record) bool {
		return r.IsCurrent() && slices.ContainsFunc(r.Members, func(m catalog.Store) bool { return m.Server == id })
	})
}

// publishMemberIDs updates the answers of mayBeMember. The caller holds s.peersMu.
func (s *Server) publishMemberIDs() {
	ids := make(map[raft.ServerID]bool)
	for m := range s.peerUses {
		ids[m.ID] = true
	}
	s.memberIDs.Store(&ids)
}
