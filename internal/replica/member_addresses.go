package replica

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// This file handles the addresses of members, which the consensus module never interprets.

// checkAddress returns an error if the transport cannot use an address. A transport without AddressChecker accepts all.
func (s *Shared) checkAddress(address string) error {
	if c, ok := s.options.Transport.(transport.AddressChecker); ok {
		return c.CheckAddress(address)
	}
	return nil
}

// WithUsableAddress returns m with an address that the transport accepts. If the member's own address is unusable, the
// result has the address from this server's configuration. If that is unusable too, m is returned unchanged. The method
// is safe for concurrent use.
func (s *Shared) WithUsableAddress(m raft.Member, founders []raft.Member) raft.Member {
	if s.checkAddress(m.Address) == nil {
		return m
	}
	own := []string{s.options.Addresses[m.ID]}
	for _, f := range founders {
		if f.ID == m.ID {
			own = append(own, f.Address)
		}
	}
	for _, address := range own {
		if address != "" && s.checkAddress(address) == nil {
			m.Address = address
			break
		}
	}
	return m
}

// candidateAddresses returns one copy of m for each address at which the member may be reachable: first the address in
// the membership, then the one in this server's configuration. Either can be stale, because a server may have moved
// before the group recorded it, or the configuration may be old. The transport keeps trying all of them.
func (r *Replica) candidateAddresses(m raft.Member) []raft.Member {
	places, own := []raft.Member{r.shared.WithUsableAddress(m, r.group.Founders)}, r.shared.options.Addresses[m.ID]
	if own != "" && own != places[0].Address && r.shared.checkAddress(own) == nil {
		m.Address = own
		places = append(places, m)
	}
	return places
}

// redirectTo returns an error that sends a client to the member m.
func (r *Replica) redirectTo(m raft.Member) error {
	return &wire.NotLeaderError{Leader: m.ID, Address: r.shared.WithUsableAddress(m, r.group.Founders).Address}
}

// checkChangeAddresses returns an error if a change gives a member an unusable or duplicate address. The Node checks
// everything else. Members outside the change are not checked, because an existing group may have addresses that were
// never validated.
func (r *Replica) checkChangeAddresses(c raft.MembershipChange) error {
	st := r.node.Status()
	if _, can := r.shared.options.Transport.(transport.AddressChecker); !can {
		return nil
	}
	startsChange := st.Role == raft.RoleLeader && !st.Membership.Changing() && !st.Membership.Holds(c.Changes)
	if !startsChange {
		return nil // The Node answers the request.
	}
	after, err := st.Membership.After(c.Changes)
	if err != nil {
		return nil // the Node reports this error itself
	}
	for _, change := range c.Changes {
		m, ok := after.Member(change.Member.ID)
		if !ok || change.Kind == raft.ChangePromote || change.Kind == raft.ChangeDemote {
			continue
		}
		if err := r.shared.checkAddress(m.Address); err != nil {
			return fmt.Errorf("%w: %s server %d at %q: %w; use the address at which other servers and clients reach it",
				wire.ErrChangeImpossible, change.Kind, m.ID, m.Address, err)
		}
		all := after.Members()
		if k := slices.IndexFunc(all, func(o raft.Member) bool { return o.ID != m.ID && o.Address == m.Address }); k >= 0 {
			return fmt.Errorf("%w: %s server %d at %q: this is the address of server %d, and addresses must be unique; use the correct address for server %d, or first change the address of server %d",
				wire.ErrChangeImpossible, change.Kind, m.ID, m.Address, all[k].ID, m.ID, all[k].ID)
		}
	}
	return nil
}
