package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/raft"
)

// BalanceOptions has the fields of client.BalanceOptions, which documents them.
type BalanceOptions struct {
	Progress func(MoveProgress)
}

// ShardMove describes how PlanBalance expects one shard to move.
type ShardMove struct {
	// From describes the shard now, and To after all moves.
	From, To ShardInfo
}

// distantWait is how long Balance waits for a preferred leader that counts as distant. Such a server gets no leadership,
// but a near one can seem distant after a pause.
const distantWait = 30 * time.Second

// Balance implements client.Client.Balance.
func (a *Admin) Balance(ctx context.Context, o BalanceOptions) error {
	if _, err := a.currentCatalog(ctx); err != nil {
		return fmt.Errorf("balance the shards: %w", err)
	}
	distantSince := make(map[raft.GroupID]time.Time)
	err := a.watchCatalog(ctx, func(state *catalog.State) (string, error) {
		if pending, err := a.pendingServers(ctx, state); pending != "" || err != nil {
			return pending, err
		}
		var p MoveProgress
		final := placement.Forecast(state)
		for _, r := range state.Groups {
			if willMove(state, final, r) || len(placement.ReachableLeavers(state, r)) > 0 {
				p.add(state, r, cmp.Or(final.Record(r.ID), r).Wanted...)
			}
		}
		if p.Left > 0 {
			return p.report(o.Progress), nil
		}
		if state.Paused && len(movesOf(state)) > 0 {
			return "", fmt.Errorf("%w: balancing is paused; resume it with `oarlock balance --resume`", catalog.ErrPlacement)
		}
		census, err := a.takeCensus(ctx)
		if err != nil {
			return "", err
		}
		for _, r := range state.Groups {
			switch since, known := distantSince[r.ID]; {
			case !census.isDistant(r.ID, r.Leader):
				delete(distantSince, r.ID)
			case !known:
				distantSince[r.ID] = time.Now()
			case time.Since(since) >= distantWait:
				continue
			}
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

// pendingServers describes a membership change or server registration that the catalog has not recorded yet. It returns
// "" if the catalog is up to date.
func (a *Admin) pendingServers(ctx context.Context, state *catalog.State) (pending string, err error) {
	if at, err := a.group(raft.DefaultGroup).Members(ctx); err != nil || state.ServersIndex < at.Index {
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

// PlanBalance implements client.Client.PlanBalance.
func (a *Admin) PlanBalance(ctx context.Context) (moves []ShardMove, paused bool, err error) {
	state, err := a.currentCatalog(ctx)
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

// PauseBalancing implements client.Client.PauseBalancing.
func (a *Admin) PauseBalancing(ctx context.Context, paused bool) error {
	_, err := a.currentCatalog(ctx)
	if err == nil {
		err = catalog.Do(ctx, a.group(catalog.Group), catalog.Command{Pause: &paused})
	}
	if err != nil {
		return fmt.Errorf("pause or resume balancing: %w", err)
	}
	return nil
}

// MoveShard implements client.Client.MoveShard.
func (a *Admin) MoveShard(ctx context.Context, group raft.GroupID, from, to raft.ServerID) error {
	state, err := a.currentCatalog(ctx)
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
		return fmt.Errorf("%w: group %d: balancing would undo the move; pause it first with `oarlock balance --pause`", catalog.ErrPlacement, group)
	}
	if err := catalog.Do(ctx, a.group(catalog.Group), command); err != nil {
		return err
	}
	err = a.watchCatalog(ctx, func(state *catalog.State) (string, error) {
		var p MoveProgress
		r := state.Record(group)
		if !isWished(r) {
			why := "the catalog has placed it elsewhere meanwhile"
			if r != nil {
				why = cmp.Or(failureOn(state, r, to), why)
			}
			return "", fmt.Errorf("%w: %s", catalog.ErrPlacement, why)
		}
		p.add(state, r)
		if state.IsMoving(r) || len(placement.ReachableLeavers(state, r)) > 0 {
			return p.String(), nil
		}
		if from != 0 {
			return "", nil
		}
		if census, err := a.takeCensus(ctx); err != nil || census.leaders[group].server != to {
			return fmt.Sprintf("server %d is the preferred leader, but has not taken over yet", to), err
		}
		return "", nil
	})
	if err != nil {
		return partlyDoneError{fmt.Errorf("move group %d: %w", group, err)}
	}
	return nil
}
