package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A cluster that a list of members begins from a backup has one voter at first. If that voter acknowledged a write and
// lost its disk, all servers would be empty again, and begin a second history. So it refuses commands until a majority
// of the list are voters. The shards are copied later, one after the other, so each waits for its own voters too
// (design/members.md#lists).

// heldVotersMax limits the voters that commands wait for. In a cluster with shards, further servers join as learners.
const heldVotersMax = 5

// holdCommands makes the member's next store refuse commands until a majority of the list are voters. Spares do not count.
func (s *Spec) holdCommands() error {
	return s.Self.Dir.SaveHold(holdFor(len(s.listedVoters())))
}

func holdFor(listedVoters int) datadir.Hold {
	return datadir.Hold{Voters: min(listedVoters/2+1, heldVotersMax)}
}

// copyHold makes the store of a joining member refuse the commands that the other servers still refuse.
func (s *Spec) copyHold(answers []remote.Answer) error {
	for _, a := range answers {
		if a.List.Held { // This member's own list may have only itself.
			return s.Self.Dir.SaveHold(holdFor(max(len(s.listedVoters()), len(a.List.Members)-len(a.List.Spares))))
		}
	}
	if slices.ContainsFunc(answers, func(a remote.Answer) bool { return a.List.HeldShards }) {
		return s.Self.Dir.SaveHold(datadir.Hold{Voters: 1, Released: []raft.GroupID{raft.DefaultGroup}})
	}
	return nil
}

// readList returns what the server reports about its list, and the number of voters that commands wait for, or 0.
func (s *Spec) readList() (list wire.ClientList, voters int, err error) {
	var hold datadir.Hold
	if list, err = s.announcedList(); err == nil && s.Log.Kind != LogMemory {
		hold, err = s.Self.Dir.Hold()
	}
	return withHold(list, hold), hold.Voters, err
}

func withHold(list wire.ClientList, hold datadir.Hold) wire.ClientList {
	list.Held = hold.Holds(raft.DefaultGroup)
	list.HeldShards, list.Released = hold.Voters > 0, hold.Released
	return list
}

// releaseCommands lets each group accept commands once it has enough voters.
func (s *Server) releaseCommands(ctx context.Context) {
	dir := s.spec.Self.Dir
	for hold := (datadir.Hold{Voters: s.heldVoters, Released: s.list.Released}); hold.Voters > 0; {
		due, all := s.dueReleases(hold)
		var err error
		if len(due) > 0 {
			next := hold.Without(due)
			if err = dir.SaveHold(next); err == nil {
				hold = next
				internals.Of(s).SetList(withHold(s.list, hold))
			}
		}
		if all { // This needs no free space, so it does not depend on the save.
			internals.Of(s).SetList(withHold(s.list, datadir.Hold{}))
			s.SetProblem(datadir.HeldName, nil)           // WaitReady returns as soon as the file is gone.
			s.SetProblem(datadir.HeldName, dir.EndHold()) // If that fails, the next start tries again.
			return
		}
		problem := err
		if problem == nil && (hold.Holds(raft.DefaultGroup) || s.shards.Catalog() != nil) {
			problem = heldError(hold)
		}
		s.SetProblem(datadir.HeldName, problem)
		if !clock.Sleep(ctx, joinCheckInterval) {
			return
		}
	}
}

// dueReleases returns the held groups that have enough committed voters, and whether no other group is held.
func (s *Server) dueReleases(hold datadir.Hold) (due []raft.GroupID, all bool) {
	g, _ := s.GroupStatus(raft.DefaultGroup)
	if hold.Holds(raft.DefaultGroup) {
		if len(g.Membership.Voters) < hold.Voters || g.Membership.Changing() || g.MembershipIndex > g.Commit {
			return nil, false
		}
		due = append(due, raft.DefaultGroup)
	}
	state := s.shards.Catalog()
	if state == nil || state.Cluster != s.spec.Cluster {
		// Only the executed log shows whether the cluster has a catalog.
		_, member := g.Membership.Find(s.spec.Self.ID, s.store)
		return due, member && g.Applied >= max(g.MembershipIndex, 1) && !g.Upgrade.Catalog
	}
	shards, all := dueShards(state, hold, s.spec.listedVoters())
	return append(due, shards...), all
}

// dueShards is like dueReleases for the shards. A leader reports its members to the catalog only when they are committed.
func dueShards(state *catalog.State, hold datadir.Hold, listed []raft.ServerID) (due []raft.GroupID, all bool) {
	all = true
	for _, set := range state.Sets {
		needed := min(set.Replicas, possibleVoters(state, set.Kind, listed))/2 + 1
		for _, id := range set.Groups {
			switch r := state.Record(id); {
			case !hold.Holds(id), r.IsMissing(): // A missing shard waits for an operator, and then gets a new group.
			case max(len(r.Members), 1) >= needed:
				due = append(due, id)
			default:
				all = false
			}
		}
	}
	return due, all
}

// possibleVoters counts the voters of the list and of the cluster, without those that are known to lack a kind of shard.
func possibleVoters(state *catalog.State, kind string, listed []raft.ServerID) (count int) {
	for _, id := range listed {
		if state.Server(id) == nil {
			count++
		}
	}
	for _, s := range state.Servers {
		if (s.Voter || slices.Contains(listed, s.Store.Server)) && (!s.Registered || slices.Contains(s.Kinds, kind)) {
			count++
		}
	}
	return count
}

func heldError(hold datadir.Hold) error {
	if hold.Holds(raft.DefaultGroup) {
		return fmt.Errorf("the restored cluster accepts no command until it has %d voters: start the other listed servers", hold.Voters)
	}
	return errors.New("a restored shard accepts no command until it has a majority of its replicas: keep all listed servers " +
		"running until the shards are copied")
}

// awaitRelease waits until the node's server accepts commands in all groups, or ctx is done.
func (n *Node) awaitRelease(ctx context.Context) error {
	for {
		hold, err := n.spec.Self.Dir.Hold()
		if err != nil || hold.Voters == 0 {
			return err
		}
		err = heldError(hold)
		n.tasks.joinErr.Store(&err)
		if !clock.Sleep(ctx, joinCheckInterval) {
			return context.Cause(ctx)
		}
	}
}
