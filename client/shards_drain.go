package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/raft"
)

// DrainOptions are the settings of Drain. The zero value is valid.
type DrainOptions struct {
	// Progress is called after each look at the catalog. It may be nil.
	Progress func(MoveProgress)
}

// votersMin is how many voters a drain leaves in the default group, unless a learner takes the drained server's place.
const votersMin = 3

// Drain moves all shards away from a server, and returns when the server can be removed. The server may be dead. If it
// is a voter of the default group, a learner takes its place; without one, it is demoted if three voters remain. Groups
// that the application has opened are not changed. The call needs the right to administer.
//
// If too few servers would remain, the error matches ErrPlacement, and nothing was changed. If ctx ends first, the
// shards keep moving: repeat the call to finish the drain, or call CancelDrain.
func (c *Client) Drain(ctx context.Context, id raft.ServerID, o DrainOptions) error {
	if err := c.markDraining(ctx, catalog.Drain{Server: id}); err != nil {
		return fmt.Errorf("drain server %d: %w", id, err)
	}
	err := c.watchCatalog(ctx, func(state *catalog.State) (string, error) {
		server := state.Server(id)
		if server == nil || !server.Draining {
			return "", errors.New("the drain was cancelled, or the server was removed or replaced")
		}
		var p MoveProgress
		for _, r := range state.Groups {
			if usesServer(r, id) || slices.Contains(placement.ReachableLeavers(state, r), server.Store) {
				p.add(state, r)
			}
		}
		if pending := p.report(o.Progress); pending != "" {
			return pending, nil
		}
		return c.retireVoter(ctx, state, id)
	})
	if err != nil {
		return partlyDoneError{fmt.Errorf("drain server %d: %w; repeat the drain to finish it, or cancel it", id, err)}
	}
	return nil
}

// CancelDrain lets a server take shards again. If the drain has made it a learner, it stays one.
func (c *Client) CancelDrain(ctx context.Context, id raft.ServerID) error {
	if err := c.markDraining(ctx, catalog.Drain{Server: id, Cancel: true}); err != nil {
		return fmt.Errorf("cancel the drain of server %d: %w", id, err)
	}
	return nil
}

func (c *Client) markDraining(ctx context.Context, d catalog.Drain) error {
	if _, err := c.currentCatalog(ctx); errors.Is(err, errNeverSharded) {
		return fmt.Errorf("%w, so a server can be removed without a drain", err)
	} else if err != nil {
		return err
	}
	return catalog.Do(ctx, c.Group(catalog.Group), catalog.Command{Drain: &d})
}

// usesServer reports whether a shard has a replica on a server, or is about to get one. A retired group never moves.
func usesServer(r *catalog.Record, id raft.ServerID) bool {
	return r.IsCurrent() && (slices.Contains(r.Wanted, id) || slices.Contains(serversOf(r.Members), id))
}

// retireVoter takes the next step that frees a drained server of its part in the default group and the catalog.
func (c *Client) retireVoter(ctx context.Context, state *catalog.State, id raft.ServerID) (pending string, err error) {
	first := c.Group(raft.DefaultGroup)
	at, err := first.Members(ctx)
	if err != nil || at.Membership.Changing() {
		return "another membership change is in progress", err
	}
	if pending, err := c.pendingMirror(ctx, state, at.Index, id); pending != "" || err != nil {
		return pending, err
	}
	if !state.Server(id).Voter {
		return "", nil
	}
	change := raft.MembershipChange{From: guardOf(at), Changes: []raft.Change{{Kind: raft.ChangeDemote, Member: raft.Member{ID: id}}}}
	if successor := successorOf(state, id); successor != 0 {
		change.Changes = append(change.Changes, raft.Change{Kind: raft.ChangePromote, Member: raft.Member{ID: successor}})
	} else if len(at.Membership.Voters) <= votersMin {
		return c.moveLeadersFrom(ctx, id)
	}
	_, err = first.ChangeMembership(ctx, change)
	return pendingAfter("the server is still a voter", err)
}

// pendingAfter returns the results of a step after which the caller must look again.
func pendingAfter(pending string, err error) (string, error) {
	passing := []error{ErrUnknown, ErrBusy, ErrChangeUnsafe, ErrChangeOpen, ErrChangeMoved, ErrChangeAborted, ErrTransferOpen, ErrTransferFailed}
	if slices.ContainsFunc(passing, func(e error) bool { return errors.Is(err, e) }) {
		return fmt.Sprintf("%s: %v", pending, err), nil
	}
	return pending, err
}

// successorOf returns the learner that should vote in place of a server, or 0. It prefers a zone with few voters.
func successorOf(state *catalog.State, id raft.ServerID) (best raft.ServerID) {
	voters := make(map[string]int)
	for _, s := range state.Servers {
		if s.Voter && s.Zone != "" && s.Store.Server != id {
			voters[s.Zone]++
		}
	}
	for _, s := range state.Servers {
		if !s.Voter && s.Registered && !s.Down && !s.Draining && (best == 0 || voters[s.Zone] < voters[state.Server(best).Zone]) {
			best = s.Store.Server
		}
	}
	return best
}

// moveLeadersFrom makes a server that must stay a voter give up the default group and the catalog.
func (c *Client) moveLeadersFrom(ctx context.Context, id raft.ServerID) (pending string, err error) {
	for _, group := range []raft.GroupID{raft.DefaultGroup, catalog.Group} {
		at, leader, err := c.Group(group).membersAndLeader(ctx)
		if err != nil {
			return "", err
		}
		if leader == id && len(at.Membership.Voters) > 1 {
			return pendingAfter(fmt.Sprintf("the server still leads group %d", group), c.Group(group).TransferLeadership(ctx, 0))
		}
	}
	return "", nil
}
