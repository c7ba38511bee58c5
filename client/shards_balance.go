package client

import (
	"context"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/raft"
)

// BalanceOptions are the settings of Balance. The zero value is valid.
type BalanceOptions struct {
	// Progress is called after each look at the catalog. It may be nil.
	Progress func(MoveProgress)
}

// ShardMove is one shard's part of the result of PlanBalance.
type ShardMove struct {
	// From describes the shard now, and To after all moves.
	From, To ShardInfo
}

// Balance waits until no replica and no leader is left to move. The cluster balances its shards by itself, so the call
// changes nothing. Servers that are down keep their replicas. If balancing is paused and would move something, the
// error matches ErrPlacement.
func (c *Client) Balance(ctx context.Context, o BalanceOptions) error {
	if _, err := c.currentCatalog(ctx); err != nil {
		return fmt.Errorf("balance the shards: %w", err)
	}
	err := c.watchCatalog(ctx, func(state *catalog.State) (string, error) {
		if pending, err := c.pendingServers(ctx, state); pending != "" || err != nil {
			return pending, err
		}
		var p MoveProgress
		final := placement.Forecast(state)
		for _, r := range state.Groups {
			if willMove(state, final, r) || len(placement.ReachableLeavers(state, r)) > 0 {
				p.add(state, r)
			}
		}
		if p.Left > 0 {
			return p.report(o.Progress), nil
		}
		if state.Paused && len(movesOf(state)) > 0 {
			return "", fmt.Errorf("%w: balancing is paused; resume it with `oarlock balance --resume`", ErrPlacement)
		}
		census, err := c.takeCensus(ctx)
		if err != nil {
			return "", err
		}
		for _, r := range state.Groups {
			if s := state.Server(r.Leader); r.Phase == catalog.Active && s != nil && !s.Down && census.leaders[r.ID].server != r.Leader {
				p.add(state, r)
			}
		}
		return p.report(o.Progress), nil
	})
	if err != nil {
		return fmt.Errorf("balance the shards: %w", err)
	}
	return nil
}

// pendingServers says which change of the servers the catalog has yet to see.
func (c *Client) pendingServers(ctx context.Context, state *catalog.State) (pending string, err error) {
	if at, err := c.Group(raft.DefaultGroup).Members(ctx); err != nil || state.ServersIndex < at.Index {
		return "the catalog has yet to learn the cluster's members", err
	}
	for _, s := range state.Servers {
		if !s.Registered && !s.Down {
			return fmt.Sprintf("server %d has yet to report its kinds", s.Store.Server), nil
		}
	}
	return "", nil
}

// willMove reports whether a shard's members or its preferred leader differ from those in the final state.
func willMove(state, final *catalog.State, r *catalog.Record) bool {
	if r.Phase != catalog.Active {
		return r.IsCurrent()
	}
	after := final.Record(r.ID)
	return state.IsMoving(r) || after.Leader != r.Leader || !slices.Equal(after.Members, r.Members)
}

// PlanBalance returns the moves that are under way, and all that would follow them if balancing were not paused. It
// changes nothing. The cluster makes a few moves at a time, so it may choose other shards for the same counts.
func (c *Client) PlanBalance(ctx context.Context) (moves []ShardMove, paused bool, err error) {
	state, err := c.currentCatalog(ctx)
	if err != nil {
		return nil, false, fmt.Errorf("plan the balancing: %w", err)
	}
	return movesOf(state), state.Paused, nil
}

func movesOf(state *catalog.State) (moves []ShardMove) {
	resumed := *state
	resumed.Paused = false
	final := placement.Forecast(&resumed)
	for _, set := range state.Sets {
		for _, id := range set.Groups {
			if r := state.Record(id); r.Phase == catalog.Active && willMove(state, final, r) {
				moves = append(moves, ShardMove{From: shardInfoOf(state, r), To: shardInfoOf(final, final.Record(id))})
			}
		}
	}
	return moves
}

// PauseBalancing stops or resumes the moves that only make the servers more even. Moves that have begun, drains and
// replacements continue. It needs the right to administer.
func (c *Client) PauseBalancing(ctx context.Context, paused bool) error {
	_, err := c.currentCatalog(ctx)
	if err == nil {
		err = catalog.Do(ctx, c.Group(catalog.Group), catalog.Command{Pause: &paused})
	}
	if err != nil {
		return fmt.Errorf("pause or resume balancing: %w", err)
	}
	return nil
}

// MoveShard moves the replica of a shard's group from one server to another, and waits until that is done. If from is 0,
// the server `to` must have a replica, and becomes the preferred and the actual leader. The call is safe to repeat, and
// needs the right to administer.
//
// Unless balancing is paused, other shards may move the opposite way. If this one would move back, the error matches
// ErrPlacement, and nothing was changed. If the error matches ErrUnknown, the move may continue.
func (c *Client) MoveShard(ctx context.Context, group raft.GroupID, from, to raft.ServerID) error {
	state, err := c.currentCatalog(ctx)
	if err != nil {
		return fmt.Errorf("move group %d: %w", group, err)
	}
	command := catalog.Command{Move: &catalog.Move{Group: group, From: from, To: to}}
	if state, err = state.After(command); err != nil {
		return err
	}
	isWished := func(r *catalog.Record) bool {
		return r != nil && slices.Contains(r.Wanted, to) && !slices.Contains(r.Wanted, from) && (from != 0 || r.Leader == to)
	}
	if !isWished(placement.Forecast(state).Record(group)) {
		return fmt.Errorf("%w: group %d: balancing would undo the move; pause it first with `oarlock balance --pause`", ErrPlacement, group)
	}
	if err := catalog.Do(ctx, c.Group(catalog.Group), command); err != nil {
		return err
	}
	err = c.watchCatalog(ctx, func(state *catalog.State) (string, error) {
		var p MoveProgress
		r := state.Record(group)
		if !isWished(r) {
			return "", fmt.Errorf("%w: the catalog has placed it elsewhere meanwhile", ErrPlacement)
		}
		if p.add(state, r); state.IsMoving(r) || len(placement.ReachableLeavers(state, r)) > 0 {
			return p.String(), nil
		}
		if from != 0 {
			return "", nil
		}
		if census, err := c.takeCensus(ctx); err != nil || census.leaders[group].server != to {
			return fmt.Sprintf("server %d is the preferred leader, but has not taken over yet", to), err
		}
		return "", nil
	})
	if err != nil {
		return partlyDoneError{fmt.Errorf("move group %d: %w", group, err)}
	}
	return nil
}
