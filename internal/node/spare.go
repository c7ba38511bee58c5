package node

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// canBeSpared reports whether a repair can succeed now: the other voters form a majority without this server, and no
// earlier repair blocks it. Otherwise, closing the server would only make the cluster unavailable.
func (s *Server) canBeSpared(ctx context.Context, own server.GroupStatus) bool {
	m := own.Membership
	if kept, err := s.spec.Self.Dir.KeepsDamagedStore(); kept || err != nil || m.Changing() {
		return false
	}
	var others []raft.ServerID
	for _, p := range s.Status().Transport.Peers {
		if p.Connected && m.IsVoter(p.ID, p.Store) {
			others = append(others, p.ID)
		}
	}
	// A server that has lost data counts towards no majority, so closing it costs nothing.
	if !own.LostData && len(others) > len(m.Voters)/2 {
		statuses := s.spec.probeOthers(ctx)
		others = slices.DeleteFunc(others, func(id raft.ServerID) bool {
			return !slices.ContainsFunc(statuses, func(st client.Status) bool {
				return st.Server == id && canStandIn(st, s.spec.Self.ID, own.Commit)
			})
		})
	}
	return len(others) > len(m.Voters)/2
}

// canStandIn reports whether another server would help to commit entries while the server self is closed. A connection
// does not show that. Of two damaged servers, the one with the lower id is repaired first.
func canStandIn(other client.Status, self raft.ServerID, commit raft.Index) bool {
	damaged := slices.ContainsFunc(other.Troubles, func(text string) bool { return strings.HasPrefix(text, damageProblem) })
	if other.Stopping || damaged && other.Server < self {
		return false
	}
	return slices.ContainsFunc(other.Groups, func(g client.GroupStatus) bool {
		return g.Group == raft.DefaultGroup && g.Born && g.Next > commit && !g.LostData && !g.Removed && !g.StorageHung &&
			!g.Checks.Quarantined && g.Fenced == "" && g.Refusal == "" && g.NoSnapshot == ""
	})
}

// probeOthers returns the statuses of the other members. Those of servers that do not answer are zero.
func (s *Spec) probeOthers(ctx context.Context) []client.Status {
	dial, err := s.clientDial()
	if err != nil {
		return nil // The certificate watcher reports unreadable files.
	}
	return probeStatuses(ctx, dial, s.otherClientAddresses(), s.Cluster)
}

// refuseHopelessRepair returns an error if so many voters have lost data that the rest cannot elect a leader without
// this server. A server that can still run must then not wait for one. Servers that do not answer may still come.
func (s *Spec) refuseHopelessRepair(ctx context.Context) error {
	var newest raft.MembershipAt
	var lost []raft.ServerID
	for _, status := range s.probeOthers(ctx) {
		for _, g := range status.Groups {
			if g.LostData {
				lost = append(lost, status.Server)
			}
			if g.Born && g.Membership.Index >= newest.Index {
				newest = g.Membership
			}
		}
	}
	voters := newest.Membership.Voters
	rest := slices.DeleteFunc(slices.Clone(voters), func(m raft.Member) bool { return m.ID == s.Self.ID || slices.Contains(lost, m.ID) })
	if len(lost) == 0 || len(voters) == 0 || len(rest) > len(voters)/2 {
		return nil
	}
	return fmt.Errorf("%w: the cluster needs this server, because the servers %v have lost data: repair those first", ErrNotRepaired, lost)
}
