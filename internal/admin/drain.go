package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// DrainOptions has the fields of client.DrainOptions, which documents them.
type DrainOptions struct {
	Progress func(MoveProgress)
}

// votersMin is the fewest voters to which a drain reduces the default group. At this limit, the drained server is demoted
// only if a learner can replace it.
const votersMin = 3

// Drain implements client.Client.Drain.
func (a *Admin) Drain(ctx context.Context, id raft.ServerID, o DrainOptions) error {
	if err := a.markDraining(ctx, catalog.Drain{Server: id}); err != nil {
		return fmt.Errorf("drain server %d: %w", id, err)
	}
	var learners []raft.Change // the candidates for a vote; empty unless this call finds the server as a voter
	err := a.watchCatalog(ctx, func(state *catalog.State) (string, error) {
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
		if server.Voter {
			learners = promotionsOf(state)
		}
		return a.retireVoter(ctx, state, id)
	})
	if err == nil && len(learners) > 0 {
		var first GroupChange
		var tried []raft.Change
		if tried, err = a.swapVotes(ctx, learners, &first); err == nil {
			err = a.awaitCatalog(ctx, tried, first.Members.Index, AllGroupsOptions{})
		}
	}
	if err != nil {
		return partlyDoneError{fmt.Errorf("drain server %d: %w; repeat the drain to finish it, or cancel it", id, err)}
	}
	return nil
}

// promotionsOf returns a promotion for each learner.
func promotionsOf(state *catalog.State) (changes []raft.Change) {
	for _, s := range state.Servers {
		if !s.Voter {
			changes = append(changes, raft.Change{Kind: raft.ChangePromote, Member: s.Member()})
		}
	}
	return changes
}

// CancelDrain implements client.Client.CancelDrain.
func (a *Admin) CancelDrain(ctx context.Context, id raft.ServerID) error {
	if err := a.markDraining(ctx, catalog.Drain{Server: id, Cancel: true}); err != nil {
		return fmt.Errorf("cancel the drain of server %d: %w", id, err)
	}
	return nil
}

func (a *Admin) markDraining(ctx context.Context, d catalog.Drain) error {
	state, err := a.currentCatalog(ctx)
	if errors.Is(err, errNeverSharded) {
		return fmt.Errorf("%w, so a server can be removed without a drain", err)
	} else if err != nil {
		return err
	}
	err = catalog.Do(ctx, a.group(catalog.Group), catalog.Command{Drain: &d})
	// The catalog's refusal is a replicated result, so its text cannot change.
	isShort := func(set *catalog.Set) bool { return set.Replicas > len(state.Servers) }
	if errors.Is(err, catalog.ErrPlacement) && state.Server(d.Server) != nil && len(state.Servers) > 1 && slices.ContainsFunc(state.Sets, isShort) {
		return fmt.Errorf("%w; or, to accept fewer replicas, keep the server running, wait for `oarlock balance`, and then run "+
			"`oarlock member remove --force %d`", err, d.Server)
	}
	return err
}

// usesServer reports whether a shard has a replica on a server, or is about to get one. A retired group never moves.
func usesServer(r *catalog.Record, id raft.ServerID) bool {
	return r.IsCurrent() && (slices.Contains(r.Wanted, id) || slices.Contains(serversOf(r.Members), id))
}

// retireVoter takes the next step to demote a drained server in the default group and the catalog. If too few voters
// would remain, it only moves leadership away from the server.
func (a *Admin) retireVoter(ctx context.Context, state *catalog.State, id raft.ServerID) (pending string, err error) {
	first := a.group(raft.DefaultGroup)
	at, err := first.Members(ctx)
	if err != nil || at.Membership.Changing() {
		return "another membership change is in progress", err
	}
	if pending, err := a.pendingMirror(ctx, state, at.Index, id); pending != "" || err != nil {
		return pending, err
	}
	if !state.Server(id).Voter {
		return "", nil
	}
	change := raft.MembershipChange{From: guardOf(at), Changes: []raft.Change{{Kind: raft.ChangeDemote, Member: raft.Member{ID: id}}}}
	if successor := successorOf(state, id); successor != 0 {
		change.Changes = append(change.Changes, raft.Change{Kind: raft.ChangePromote, Member: raft.Member{ID: successor}})
	} else if len(at.Membership.Voters) <= votersMin {
		return a.moveLeadersFrom(ctx, id)
	}
	_, err = first.ChangeMembership(ctx, change)
	return pendingAfter("the server is still a voter", err)
}

// pendingAfter appends a temporary error to the text pending and returns a nil error, so that the caller tries again. It
// returns any other error unchanged.
func pendingAfter(pending string, err error) (string, error) {
	passing := []error{wire.ErrUnknown, wire.ErrBusy, wire.ErrChangeUnsafe, wire.ErrChangeOpen, wire.ErrChangeMoved, wire.ErrChangeAborted, wire.ErrTransferOpen, wire.ErrTransferFailed}
	if slices.ContainsFunc(passing, func(e error) bool { return errors.Is(err, e) }) {
		return fmt.Sprintf("%s: %v", pending, err), nil
	}
	return pending, err
}

// successorOf returns the learner that should vote in place of a server, or 0. It prefers a zone with few voters. If
// shards follow the voters, it prefers the server's own zone, because a vote that changes zones could move every shard.
// id is 0 if the learner replaces no particular server.
func successorOf(state *catalog.State, id raft.ServerID) (best raft.ServerID) {
	voters := make(map[string]int)
	for _, s := range state.Servers {
		if s.Voter && s.Zone != "" && s.Store.Server != id {
			voters[s.Zone]++
		}
	}
	if leaving := state.Server(id); leaving != nil && state.MainZone() != "" {
		voters[leaving.Zone] = -1
	}
	for _, s := range state.Servers {
		if !s.Voter && s.Registered && !s.Down && !s.Draining && (best == 0 || voters[s.Zone] < voters[state.Server(best).Zone]) {
			best = s.Store.Server
		}
	}
	return best
}

// moveLeadersFrom transfers leadership of the default group or the catalog away from a server, one group per call.
func (a *Admin) moveLeadersFrom(ctx context.Context, id raft.ServerID) (pending string, err error) {
	for _, group := range []raft.GroupID{raft.DefaultGroup, catalog.Group} {
		at, leader, err := a.group(group).membersAndLeader(ctx)
		if err != nil {
			return "", err
		}
		if leader == id && len(at.Membership.Voters) > 1 {
			return pendingAfter(fmt.Sprintf("the server still leads group %d", group), a.group(group).TransferLeadership(ctx, 0))
		}
	}
	return "", nil
}
