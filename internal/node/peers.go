package node

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// clientAddress returns the configured address at which a member accepts clients, or "" if there is none. Without TLS it
// defaults to the peer address. With TLS, the peer address accepts only servers.
func (s *Spec) clientAddress(m Member) string {
	if s.ServerTLS != nil {
		return m.ClientAddress
	}
	return cmp.Or(m.ClientAddress, m.Address)
}

// otherClientAddresses returns all known addresses at which other members may accept clients: those in the
// configuration, and those that recordPeers has saved.
func (s *Spec) otherClientAddresses() (addresses []string) {
	for _, m := range s.Members {
		if m.ID != s.Self.ID {
			addresses = append(addresses, s.clientAddress(m))
		}
		if m.ID != s.Self.ID && s.List != nil { // A listed address serves other servers as clients, also with TLS.
			addresses = append(addresses, m.Address)
		}
	}
	for _, m := range s.invitedBy {
		if m.ID != uint64(s.Self.ID) {
			addresses = append(addresses, m.Address)
		}
	}
	if s.Pod != nil {
		addresses = append(addresses, s.Pod.Join)
	}
	// Ignore the error, because the saved addresses are only hints. If the file is unreadable, recordPeers replaces it.
	saved, _ := s.Self.Dir.Peers()
	addresses = slices.AppendSeq(addresses, maps.Values(saved))
	slices.Sort(addresses)
	return slices.DeleteFunc(slices.Compact(addresses), func(address string) bool { return address == "" })
}

// peersInterval is how often recordPeers compares the membership with the saved addresses.
const peersInterval = 250 * time.Millisecond

// recordPeers saves the client addresses of members that the configuration does not list. A repair must reach the leader without
// reading the damaged log, and the configuration of a server that was created in code lists only the members at its creation.
func (s *Server) recordPeers(ctx context.Context, t transport.ClientAddresser) {
	dir := s.spec.Self.Dir
	saved, err := dir.Peers()
	for failing := false; ; {
		status, _ := s.GroupStatus(raft.DefaultGroup)
		// Save nothing until the membership includes this server: a new store first replays old memberships, which must not
		// replace the saved addresses.
		if _, member := status.Membership.Member(s.spec.Self.ID); member {
			if current := s.unlistedPeers(status.Membership, t, saved); err != nil || !maps.Equal(current, saved) {
				if err = dir.SavePeers(current); err == nil {
					saved = current
				} else if !failing {
					s.logger.Warn("cannot save the addresses of the other members, which a repair needs", "error", err)
				}
				failing = err != nil
			}
		}
		if !clock.Sleep(ctx, peersInterval) {
			return
		}
	}
}

// unlistedPeers returns the client addresses of the other members, except those that the configuration already has.
func (s *Server) unlistedPeers(m raft.Membership, t transport.ClientAddresser, saved map[raft.ServerID]string) map[raft.ServerID]string {
	peers := make(map[raft.ServerID]string)
	for _, peer := range m.Members() {
		// The transport learns a peer's client address only when it connects to that peer.
		address := s.spec.clientAddress(Member{Address: peer.Address, ClientAddress: t.ClientAddress(peer.ID)})
		address = cmp.Or(address, saved[peer.ID])
		listed := slices.ContainsFunc(s.spec.Members, func(m Member) bool {
			return m.ID == peer.ID && (m.ClientAddress == address || m.Address == address)
		})
		if peer.ID != s.spec.Self.ID && address != "" && !listed {
			peers[peer.ID] = address
		}
	}
	return peers
}
