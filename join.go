package oarlock

import (
	"context"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Join starts a server, adds it to a running cluster, and returns when the server has become a voter. Pass the
// addresses of one or more existing servers. Join is safe to call at every start: an existing member simply restarts.
// If ctx is done before the server is a voter, call Join again. The error matches ErrMemberExists if a member already
// has this id with a different store; see Options.ReplaceDisk.
func Join(ctx context.Context, o Options, addresses ...string) (*Node, error) {
	if err := o.check(true); err != nil {
		return nil, err
	}
	made, err := hasStore(o)
	if err != nil {
		return nil, err
	}
	var c *config.Config
	if made {
		c, err = o.stored()
	} else {
		c, err = o.formatToJoin(ctx, addresses)
	}
	if err != nil {
		return nil, err
	}
	n, err := start(o, c, addresses)
	if err != nil {
		return nil, err
	}
	if err := n.becomeVoter(ctx, o); err != nil {
		return nil, errors.Join(fmt.Errorf("oarlock: join: %w", err), n.Close())
	}
	return n, nil
}

// formatToJoin asks the cluster for its members and makes a store for a new one.
func (o Options) formatToJoin(ctx context.Context, addresses []string) (*config.Config, error) {
	alone, err := o.fresh(nil, false)
	if err != nil {
		return nil, err
	}
	now, err := askMembers(ctx, alone, o.ID, addresses)
	if err != nil {
		return nil, fmt.Errorf("oarlock: join: asking %v for the members: %w", addresses, err)
	}
	var others []Member
	for _, m := range now.Membership.Members() {
		if m.ID != o.ID {
			others = append(others, m)
		} else if !o.ReplaceDisk {
			return nil, fmt.Errorf("%w: server %d is a member at %s with store %s, but %s holds no store; mount its disk, "+
				"or, if the disk is lost, set Options.ReplaceDisk", ErrMemberExists, o.ID, m.Address, m.Store, o.Dir)
		}
	}
	c, err := o.fresh(others, false)
	if err != nil {
		return nil, err
	}
	return c, errors.Join(o.write(c), c.FormatJoining(o.ID))
}

func askMembers(ctx context.Context, c *config.Config, self ServerID, addresses []string) (now raft.MembershipAt, err error) {
	m, err := c.Member(self)
	if err != nil {
		return now, err
	}
	dial, err := dialer(c, m)
	if err != nil {
		return now, err
	}
	cl, err := client.New(client.Options{Servers: addresses, Cluster: c.Cluster, Dial: dial, Sessionless: true})
	if err != nil {
		return now, err
	}
	now, err = cl.Members(ctx)
	return now, errors.Join(err, cl.Close())
}

// becomeVoter asks for this server's place until it has it.
func (n *Node) becomeVoter(ctx context.Context, o Options) error {
	status := n.server.Status()
	self := Member{ID: n.id, Store: status.Identity.Store, Address: n.server.Member.Address}
	for _, g := range status.Groups {
		if g.Membership.IsVoter(self.ID, self.Store) {
			return nil // it was one when it stopped, and continues
		}
	}
	return patiently(ctx, func() error {
		now, err := n.client.Members(ctx)
		if err != nil {
			return err
		}
		change := raft.Change{Kind: raft.ChangeAddVoter, Member: self}
		if there, ok := now.Membership.Member(self.ID); ok && there.Store != self.Store {
			if !o.ReplaceDisk {
				return fmt.Errorf("%w: server %d has store %s", ErrMemberExists, self.ID, there.Store)
			}
			change.Kind = raft.ChangeReplace
		}
		_, err = n.client.ChangeMembership(ctx, raft.MembershipChange{Changes: []raft.Change{change}})
		if errors.Is(err, wire.ErrChangeOpen) || errors.Is(err, wire.ErrChangeUnsafe) {
			// Another server joins, or this one has only just connected to the leader: both pass.
			return fmt.Errorf("%w: %w", wire.ErrBusy, err)
		}
		return err
	})
}

// Remove permanently removes a server from the cluster. It fails if the removal could leave the cluster without a
// quorum, for example because too many of the remaining servers are unreachable.
func (n *Node) Remove(ctx context.Context, id ServerID) error {
	_, err := n.client.ChangeMembership(ctx, raft.MembershipChange{
		Changes: []raft.Change{{Kind: raft.ChangeRemove, Member: Member{ID: id}}},
	})
	return err
}

// Leave removes this server from the cluster and closes the node. Its data directory cannot be used again.
func (n *Node) Leave(ctx context.Context) error {
	if err := n.Remove(ctx, n.id); err != nil {
		return err
	}
	return n.Close()
}
