package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// This file handles a store that was formatted for a bootstrap that can never finish. Such a store has acknowledged
// nothing, because a server records the end of the bootstrap before it votes or accepts an entry.

// findClusterWithout returns the answer of a server that has a cluster in which a store has no part, or nil. record is
// the membership that the store has saved for its bootstrap, if any.
func findClusterWithout(answers []remote.Answer, self raft.ServerID, store raft.StoreID, record raft.Membership) (found *remote.Answer) {
	for i, a := range answers {
		if g := a.Replica(); g.Born {
			_, listed := g.Membership.Membership.Find(self, store)
			if _, shared := record.Find(a.Status.Server, a.Status.Store); listed || shared {
				return nil
			}
			found = &answers[i]
		}
	}
	return found
}

// requireAbandoned returns nil if the bootstrap of a running member with a list can never finish, and otherwise a
// *waitError.
func (s *Spec) requireAbandoned(ctx context.Context, running *server.Server) error {
	// Read the record before the survey. A later one could name a store that was formatted after its server had answered.
	status, _ := running.GroupStatus(raft.DefaultGroup)
	record := status.Membership
	own, err := s.announcedList()
	if err != nil {
		return err
	}
	if len(record.Voters) == 0 && (own.Begins != wire.BeginsEmpty || s.Self.Spare) {
		return nil // The store was formatted with other options.
	}
	answers, err := s.surveyList(ctx)
	if err != nil {
		return err
	}
	if findClusterWithout(answers, s.Self.ID, running.StatusFrom(0, 0).Identity.Store, record) != nil {
		return nil
	}
	if err := answers.silent(s.otherMembers(), "the bootstrap needs all listed servers"); err != nil {
		return err
	}
	born := answers.showCluster()
	gone := slices.ContainsFunc(record.Voters, func(v raft.Member) bool {
		a := answers.of(v.ID)
		return v.ID != s.Self.ID && (a == nil || a.Status.Store != v.Store)
	})
	fits := slices.EqualFunc(record.Voters, s.listedVoters(), func(v raft.Member, id raft.ServerID) bool { return v.ID == id })
	restores := slices.ContainsFunc(answers, func(a remote.Answer) bool {
		return a.List.Begins == wire.BeginsFromPlacedBackup && slices.Contains(s.listedVoters(), a.Status.Server)
	})
	if !born && (gone || restores || len(record.Voters) > 0 && !fits) {
		return nil
	}
	if err := s.requireAllEmpty(answers); !born && err != nil {
		return err
	}
	return &waitError{reason: "the bootstrap has not finished"}
}

// discardUnbootstrapped deletes the store of a stopped server, unless it has ever been part of a bootstrapped group. The
// log proves that only for itself: it may have been formatted while the disk of the real one was not mounted.
func (s *Spec) discardUnbootstrapped(o Options) (discarded bool, err error) {
	log, err := s.openLog(discardLogger)
	if err != nil {
		return false, err
	}
	var used []raft.GroupID
	identity, identityErr := log.Identity()
	groups, err := log.Groups()
	for _, group := range groups {
		state, loadErr := log.Load(group)
		err = errors.Join(err, loadErr)
		if state.Birth.Complete || state.Hard.Lost {
			used = append(used, group)
		}
	}
	if err := errors.Join(err, identityErr, log.Close()); err != nil || slices.Contains(used, raft.DefaultGroup) {
		return false, err
	}
	if len(used) > 0 {
		return false, s.invalidDir("the bootstrap of group 1 cannot finish, but %s has data of groups %s: move that directory "+
			"away if the data is not needed", s.Self.Dir, wire.NameGroups(used))
	}
	served, err := s.hasServed()
	empty, stateErr := s.hasEmptyState(o)
	if err := errors.Join(err, stateErr); err != nil {
		return false, err
	}
	var parts []string
	if empty {
		parts = append(parts, datadir.StateName)
	}
	if (empty || !s.OpensState) && !served {
		parts = append(parts, datadir.SnapshotsName)
	}
	return true, s.Self.Dir.Discard(identity.Store, parts...)
}

// hasEmptyState reports whether the state machine's database is known to have executed nothing.
func (s *Spec) hasEmptyState(o Options) (empty bool, err error) {
	if found, err := s.Self.Dir.HasFiles(datadir.StateName); err != nil || !found || o.OpenMachine == nil {
		return !found, err
	}
	machine, err := o.OpenMachine(s.Self.Dir.State(), discardLogger)
	if err != nil {
		return false, err
	}
	if durable, ok := machine.(statemachine.Durable); ok {
		var index uint64
		index, _, err = durable.Load()
		empty = index == 0
	}
	return empty, errors.Join(err, machine.Close())
}

// DiscardUnusedStore deletes the store of a stopped initial member if it was never bootstrapped, and the servers at the
// addresses have a cluster without it.
func DiscardUnusedStore(ctx context.Context, s *Spec, addresses []string) error {
	dir := s.Self.Dir
	if joined, err := dir.Joined(); err != nil || joined {
		return err
	}
	store, err := dir.Store()
	ids, idsErr := dir.StoreIDs()
	if err != nil || idsErr != nil || len(slices.Compact(ids)) != 1 || store.Cluster != s.Cluster || store.Server != s.Self.ID {
		return nil //nolint:nilerr // Opening the store reports a damaged or foreign store, with advice.
	}
	dial, err := s.clientDial()
	if err != nil {
		return err
	}
	if findClusterWithout(probe(ctx, dial, addresses, s.Cluster), s.Self.ID, ids[0], raft.Membership{}) != nil {
		_, err = s.discardUnbootstrapped(Options{})
	}
	return err
}

// explainRefusal returns an error that also matches ErrClusterExists if the other servers refuse an initial member
// because they have a cluster without its store. It returns any other error unchanged.
func (n *Node) explainRefusal(ctx context.Context, run *serverRun, err error) error {
	if !errors.Is(err, health.ErrRefused) || n.spec == nil {
		return err
	}
	if unfinished, _ := n.hasUnfinishedBootstrap(run); !unfinished { // An unreadable marker leaves err as it is.
		return err
	}
	answers := probe(context.WithoutCancel(ctx), n.clientOptions.Dial, n.spec.otherClientAddresses(), n.spec.Cluster)
	other := findClusterWithout(answers, n.id, run.opened.store, raft.Membership{})
	if other == nil {
		return err
	}
	advice := "to add this server to it"
	if _, member := other.Replica().Membership.Membership.Member(n.id); member {
		advice = "mount this server's disk, or, if the disk is lost"
	}
	return fmt.Errorf("%w: %w: server %d has it, and the store in %s is not part of it; %s, close the node and join with ReplaceDisk",
		health.ErrRefused, ErrClusterExists, other.Status.Server, n.spec.Self.Dir, advice)
}
