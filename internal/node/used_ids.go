package node

import (
	"context"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// This file keeps a removed server from adding itself again (design/members.md#removed-servers).

// loadUsedIDs makes the server report the ids that it has saved or copied.
func (s *Server) loadUsedIDs() {
	if s.spec.Log.Kind == LogMemory {
		return
	}
	var err error
	if s.savedIDs, err = s.spec.Self.Dir.UsedIDs(); err != nil { // The other servers have the ids too.
		s.logger.Warn("cannot read the ids of former members", "error", err)
	}
	internals.Of(s).SetEarlierIDs(s.savedIDs.History, s.savedIDs.IDs)
}

// recordUsedIDs saves the used ids whenever they have changed, and for the last time after the server has stopped.
func (s *Server) recordUsedIDs(ctx context.Context) {
	for running, failing := true, false; running; {
		running = clock.Sleep(ctx, peersInterval)
		used := datadir.UsedIDs{History: internals.Of(s).History(), IDs: internals.Of(s).UsedIDs()}
		isSaved := used.History == s.savedIDs.History && slices.Equal(used.IDs, s.savedIDs.IDs)
		if isSaved || used.History == "" || len(used.IDs) == 0 {
			continue
		}
		err := s.spec.Self.Dir.SaveUsedIDs(used)
		if err == nil {
			s.savedIDs = used
		} else if !failing {
			s.logger.Warn("cannot save the ids of the members, which keep a removed server out", "error", err)
		}
		failing = err != nil
	}
}

// copyUsedIDs saves the ids that the servers of one history have reported, for the store that this server is about to create.
func (s *Spec) copyUsedIDs(answers listAnswers) error {
	var used datadir.UsedIDs
	for _, a := range answers {
		if history := a.Replica().History; history != "" && len(a.UsedIDs) > 0 {
			used.History, used.IDs = history, append(used.IDs, a.UsedIDs...)
		}
	}
	if len(used.IDs) == 0 {
		return nil
	}
	slices.Sort(used.IDs)
	used.IDs = slices.Compact(used.IDs)
	if err := s.Self.Dir.Create(); err != nil {
		return err
	}
	return s.Self.Dir.SaveUsedIDs(used)
}

// knowID reports whether any of the servers knows the id as that of a present or former member.
func (answers listAnswers) knowID(id raft.ServerID) bool {
	return slices.ContainsFunc(answers, func(a remote.Answer) bool { return slices.Contains(a.UsedIDs, id) })
}

// requireUnusedID returns a *waitError if this server, which is not a member, has been one.
func (s *Spec) requireUnusedID(answers listAnswers) error {
	if !answers.knowID(s.Self.ID) {
		return nil
	}
	return &waitError{reason: fmt.Sprintf("server %d was removed from the cluster, so it does not join by itself: "+
		"stop it, or, to add it again, run %s", s.Self.ID, s.addAdvice())}
}

// refuseRemovedJoiner is requireUnusedID for a server that has a store, and is about to ask for its addition. m has the
// cluster's members. A server with a list may have been removed before it has finished its join.
func (n *Node) refuseRemovedJoiner(ctx context.Context, m raft.Membership, addresses []string) error {
	s := n.spec
	if _, isMember := m.Member(n.id); isMember || s.Pod != nil {
		return nil
	}
	addresses = slices.Concat(addresses, s.otherClientAddresses())
	slices.Sort(addresses)
	answers := listAnswers(probe(ctx, n.clientOptions.Dial, slices.Compact(addresses), s.Cluster))
	switch {
	case !answers.showCluster():
		return fmt.Errorf("%w: no member has confirmed that the id %d is unused", wire.ErrBusy, n.id)
	case s.List != nil:
		return s.requireUnusedID(answers)
	case answers.knowID(n.id):
		return fmt.Errorf("%w: server %d has been a member before; stop starting it, or join with a new id and an empty data "+
			"directory; to add it again, start it without joining, and run %s", ErrRemoved, n.id, s.addAdvice())
	}
	return nil
}
