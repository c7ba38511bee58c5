package node

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// canBeSpared reports whether a repair can succeed now: in each group, the other voters form a majority without this
// server, and no earlier repair blocks it. Otherwise, closing the server would only make the cluster unavailable.
func (s *Server) canBeSpared(ctx context.Context, groups []server.GroupStatus) bool {
	if kept, err := s.spec.Self.Dir.KeepsDamagedStore(); kept || err != nil {
		return false
	}
	status := s.Status()
	probe := sync.OnceValue(func() map[raft.GroupID][]standIn { return findStandIns(s.spec.probeOthers(ctx), s.spec.Self.ID) })
	for _, own := range groups {
		m := own.Membership
		if _, member := m.Find(s.spec.Self.ID, status.Identity.Store); !member && own.Group != raft.DefaultGroup {
			continue
		}
		if m.Changing() || own.Leader == 0 && own.Fenced == nil {
			return false
		}
		var others []raft.ServerID
		for _, p := range status.Transport.Peers {
			if p.Connected && m.IsVoter(p.ID, p.Store) {
				others = append(others, p.ID)
			}
		}
		// Count only the voters that are healthy and up to date. Skip that check if this server has lost data: it counts
		// towards no majority, so closing it costs nothing.
		if !own.LostData && len(others) > len(m.Voters)/2 {
			others = slices.DeleteFunc(others, func(id raft.ServerID) bool {
				return !slices.ContainsFunc(probe()[own.Group], func(o standIn) bool { return o.server == id && o.next > own.Commit })
			})
			if !slices.ContainsFunc(probe()[own.Group], func(o standIn) bool { return !o.witness && slices.Contains(others, o.server) }) {
				return false // Witnesses alone elect no leader.
			}
		}
		if len(others) <= len(m.Voters)/2 {
			return false
		}
	}
	return true
}

// standIn is a healthy replica on another server.
type standIn struct {
	server  raft.ServerID
	next    raft.Index
	witness bool
}

// findStandIns returns, for each group, the replicas that would help to commit entries while the server self is closed.
// It uses their status, because a connected server may be unhealthy. It leaves out damaged servers with a lower id than
// self, so that those are repaired first.
func findStandIns(others []client.Status, self raft.ServerID) map[raft.GroupID][]standIn {
	found := make(map[raft.GroupID][]standIn)
	for _, other := range others {
		damaged := slices.ContainsFunc(other.Troubles, func(text string) bool { return other.Kinds.Of(text) == wire.KindStoreDamaged })
		if other.Stopping || damaged && other.Server < self {
			continue
		}
		for _, g := range other.Groups {
			if g.Born && !g.LostData && !g.Removed && !g.StorageHung && !g.Checks.Quarantined && g.Fenced == "" && g.Refusal == "" && g.NoSnapshot == "" {
				found[g.Group] = append(found[g.Group], standIn{server: other.Server, next: g.Next, witness: g.Witness})
			}
		}
	}
	return found
}

// probeOthers asks the other members for the status of all their groups. If a server does not answer, its status is the
// zero value.
func (s *Spec) probeOthers(ctx context.Context) (statuses []client.Status) {
	dial, err := s.clientDial()
	if err != nil {
		return nil // Ask nobody. The certificate watcher reports the unreadable files.
	}
	survey := remote.Survey{
		Question:  remote.Question{Dialer: remote.Dialer{Dial: dial, Cluster: s.Cluster}, Timeout: probeTimeout},
		Addresses: s.otherClientAddresses(),
	}
	for _, a := range survey.All(ctx) {
		statuses = append(statuses, a.Status)
	}
	return statuses
}

// refuseHopelessRepair returns an error if so many voters have lost data that the rest cannot elect a leader without
// this server. If this server can still run, it must then start instead of waiting for a leader. Servers that do not
// answer count as intact, because they may start later.
func (s *Spec) refuseHopelessRepair(ctx context.Context) error {
	newest := make(map[raft.GroupID]raft.MembershipAt)
	lostIn := make(map[raft.GroupID][]raft.ServerID)
	for _, status := range s.probeOthers(ctx) {
		for _, g := range status.Groups {
			if g.LostData {
				lostIn[g.Group] = append(lostIn[g.Group], status.Server)
			}
			if g.Born && g.Membership.Index >= newest[g.Group].Index {
				newest[g.Group] = g.Membership
			}
		}
	}
	for group, lost := range lostIn {
		m := newest[group].Membership
		rest := slices.DeleteFunc(slices.Clone(m.Voters), func(m raft.Member) bool { return m.ID == s.Self.ID || slices.Contains(lost, m.ID) })
		if _, member := m.Member(s.Self.ID); member && len(rest) <= len(m.Voters)/2 {
			return fmt.Errorf("%w: the cluster needs this server, because the servers %v have lost data: repair those first", ErrNotRepaired, lost)
		}
	}
	return nil
}
