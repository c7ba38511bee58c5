package server

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// What the consensus module never looks at: where members are reached.

// checkAddress says why the transport cannot use an address; nil where it can, or cannot say.
func (s *shared) checkAddress(address string) error {
	if c, ok := s.options.Transport.(transport.AddressChecker); ok {
		return c.CheckAddress(address)
	}
	return nil
}

// withUsableAddress returns a member with an address that can be used: its own or, where the transport cannot use that, the one that this
// server's configuration has for the id. Where there is none it is returned as it is. It may be called from any goroutine.
func (r *replica) withUsableAddress(m raft.Member) raft.Member {
	if r.shared.checkAddress(m.Address) == nil {
		return m
	}
	own := []string{r.shared.options.Addresses[m.ID]}
	for _, f := range r.group.Founders {
		if f.ID == m.ID {
			own = append(own, f.Address)
		}
	}
	for _, address := range own {
		if address != "" && r.shared.checkAddress(address) == nil {
			m.Address = address
			break
		}
	}
	return m
}

// candidateAddresses returns a member as often as there are addresses at which it may be: that of the membership first, then that
// of this server's configuration. Neither is known to be right: a server may have moved before the group could write
// it down, or this server's file may be an old one. The transport tries all of them for as long as it has to.
func (r *replica) candidateAddresses(m raft.Member) []raft.Member {
	places, own := []raft.Member{r.withUsableAddress(m)}, r.shared.options.Addresses[m.ID]
	if own != "" && own != places[0].Address && r.shared.checkAddress(own) == nil {
		m.Address = own
		places = append(places, m)
	}
	return places
}

// connectedAddresses returns where this server has reached others. One that has moved may be at an address that neither the
// group nor this server's configuration knows: it has told it itself.
func (s *Server) connectedAddresses() map[raft.ServerID]string {
	at := make(map[raft.ServerID]string)
	for _, p := range s.options.Transport.Status().Peers {
		if p.Connected {
			at[p.ID] = p.Address
		}
	}
	return at
}

// redirectTo is a member to which a client is sent.
func (r *replica) redirectTo(m raft.Member) error {
	return &NotLeaderError{Leader: m.ID, Address: r.withUsableAddress(m).Address}
}

// checkChangeAddresses is why a change cannot be made because of an address that it gives to a member; nil where there is another reason, or
// none. What the change does not touch is not looked at: a group may have addresses that nobody checked.
func (r *replica) checkChangeAddresses(c raft.MembershipChange) error {
	st := r.node.Status()
	if _, can := r.shared.options.Transport.(transport.AddressChecker); !can || st.Role != raft.RoleLeader || st.Membership.Changing() || st.Membership.Holds(c.Changes) {
		return nil
	}
	after, err := st.Membership.After(c.Changes)
	if err != nil {
		return nil // the consensus module says why
	}
	for _, change := range c.Changes {
		m, ok := after.Member(change.Member.ID)
		if !ok || change.Kind == raft.ChangePromote || change.Kind == raft.ChangeDemote {
			continue
		}
		if err := r.shared.checkAddress(m.Address); err != nil {
			return fmt.Errorf("%w: %s server %d at %q: %w; use the address at which other servers and clients reach it",
				ErrChangeImpossible, change.Kind, m.ID, m.Address, err)
		}
		all := after.Members()
		if k := slices.IndexFunc(all, func(o raft.Member) bool { return o.ID != m.ID && o.Address == m.Address }); k >= 0 {
			return fmt.Errorf("%w: %s server %d at %q: this is the address of server %d, and addresses must be unique; use the correct address for server %d, or first change the address of server %d",
				ErrChangeImpossible, change.Kind, m.ID, m.Address, all[k].ID, m.ID, all[k].ID)
		}
	}
	return nil
}
