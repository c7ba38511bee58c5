package node

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/tcp"
)

// The pause between two searches at an address of Join doubles from searchPauseMin to searchPauseMax.
const (
	searchPauseMin = 250 * time.Millisecond
	searchPauseMax = 4 * time.Second
)

// addressBook is a transport that also connects to the members in the configuration. A joining server needs it: the
// server must answer its leader before it has received the entry that lists the members.
type addressBook struct {
	*watchedTransport
	configured []raft.Member

	mu    sync.Mutex
	peers []raft.Member              // the argument of the latest SetPeers
	found map[raft.ServerID][]string // further addresses, from searchAt
}

// Start implements transport.Transport.
func (a *addressBook) Start(handler transport.Handler) error {
	if err := a.Transport.Start(handler); err != nil {
		return err
	}
	a.SetPeers(nil)
	return nil
}

// SetPeers implements transport.Transport. An address in a group's membership overrides the one in the configuration.
func (a *addressBook) SetPeers(peers []raft.Member) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.peers = slices.Clone(peers)
	a.updateTransport()
}

// setFound makes the transport try further addresses for a member.
func (a *addressBook) setFound(id raft.ServerID, addresses []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.found[id] = slices.DeleteFunc(addresses, func(address string) bool { return a.CheckAddress(address) != nil })
	a.updateTransport()
}

// updateTransport passes all known addresses to the transport. The caller holds mu.
func (a *addressBook) updateTransport() {
	merged := slices.Clone(a.peers)
	for _, m := range a.peers {
		if m.Store.IsZero() {
			continue // The handshake could not tell the member from another server with its id.
		}
		for _, address := range a.found[m.ID] {
			m.Address = address
			merged = append(merged, m)
		}
	}
	for _, m := range a.configured {
		if !containsServer(a.peers, m.ID) {
			merged = append(merged, m)
		}
	}
	a.Transport.SetPeers(sortByID(merged))
}

// CheckAddress implements transport.AddressChecker. It applies the rule of the configuration file. The transport would
// accept any address when it has a custom dialer, as it does with TLS.
func (*addressBook) CheckAddress(address string) error { return tcp.CheckAddress(address) }

// searchAt looks for a member at one of the addresses that Join was given, whenever a peer is not connected. The member
// may have moved there without a change of the membership. Such an address has no id, so the server there is asked.
func (s *Server) searchAt(ctx context.Context, book *addressBook, dialer remote.Dialer, address string) {
	disconnected := func(p transport.PeerStatus) bool { return !p.Connected }
	for pauses := clock.NewBackoff(searchPauseMin, searchPauseMax); clock.Sleep(ctx, pauses.Next()); {
		if !slices.ContainsFunc(book.Status().Peers, disconnected) {
			continue
		}
		stream := remote.Stream{Dialer: dialer, Address: address}
		if err := stream.Connect(ctx); err != nil {
			s.logger.Debug("no server answers at an address of Join", "address", address, "error", err)
			continue
		}
		stream.Close()
		found := []string{stream.Hello.PeerAddress}
		if self := s.spec.Self; self.ClientAddress == "" || self.ClientAddress == self.Address {
			found = append(found, address) // Clients and servers share a port.
		}
		book.setFound(raft.ServerID(stream.Hello.Server), found)
	}
}

// startSearch runs searchAt for each address until ctx ends.
func (s *Server) startSearch(ctx context.Context, book *addressBook, addresses []string) {
	if len(addresses) == 0 {
		return
	}
	dial, err := s.spec.clientDial()
	if err != nil {
		s.logger.Warn("cannot look for members at the addresses of Join", "error", err)
		return
	}
	for _, address := range addresses {
		s.tasks.Go(func() { s.searchAt(ctx, book, remote.Dialer{Dial: dial, Cluster: s.spec.Cluster}, address) })
	}
}

func containsServer(members []raft.Member, id raft.ServerID) bool {
	return slices.ContainsFunc(members, func(m raft.Member) bool { return m.ID == id })
}

func sortByID(members []raft.Member) []raft.Member {
	slices.SortStableFunc(members, func(a, b raft.Member) int { return cmp.Compare(a.ID, b.ID) })
	return members
}
