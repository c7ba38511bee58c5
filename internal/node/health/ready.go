package health

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

var (
	// ErrRefused means that the other servers reject this server's messages. Waiting does not help.
	ErrRefused = errors.New("the other servers refuse this server")
	// ErrTimeout means that the server was not ready when the context's deadline passed.
	ErrTimeout error = timeoutError{}
)

// timeoutError also matches context.DeadlineExceeded, which Go callers expect from a call that takes a context.
type timeoutError struct{}

func (timeoutError) Error() string        { return "timeout" }
func (timeoutError) Is(target error) bool { return target == context.DeadlineExceeded }

// NotReady returns why the replica is not ready, or "" if it is. A replica is ready if it runs, is accepted by its
// peers, knows a leader, and has applied the log up to target. The caller chooses target: an index that the leader has
// committed, or 0 to check the other conditions only.
func (r Replica) NotReady(target raft.Index) string {
	switch {
	case r.Failure != "":
		return "stopped after a failure: " + r.Failure
	case r.Refusal != "":
		return r.Refusal
	case r.NoSnapshot != "":
		return r.NoSnapshot
	case r.Leader == 0 && len(r.Missing) > 0:
		return fmt.Sprintf("the group is not bootstrapped yet: servers %v have not answered", r.Missing)
	case r.Leader == 0 && !r.Bootstrapped:
		return "no leader is known: this server has not been added to the group yet"
	case r.Leader == 0:
		return "no leader is known"
	case r.Applied < target:
		return fmt.Sprintf("server %d is leader, but this server has applied only %d of %d entries", r.Leader, r.Applied, target)
	}
	return ""
}

// pollInterval is how often WaitReady reads the status. No event reports each applied entry, so it has to poll.
const pollInterval = 5 * time.Millisecond

// RefusalGrace is how long a refusal must last before WaitReady reports it. A refusal can be out of date: during
// bootstrap, the answer to an early request can arrive after the server has been accepted.
const RefusalGrace = time.Second

// WaitReady waits until the server knows the group's leader, and has applied all entries that were committed when it
// learned of that leader. If group is 0, WaitReady waits for all groups, including those that are in the server's store
// but not open yet. As in Confirm, groups that have removed the server do not count. It checks once even if ctx is done.
// For shards, it requires only that the stored replicas have caught up once since the server started.
//
// The error matches ErrRefused, server.ErrFenced, server.ErrClosed, server.ErrNoGroup (the given group is not open),
// ErrTimeout, or the cause with which ctx was cancelled. In the last two cases, it says why the server is not ready.
func WaitReady(ctx context.Context, s *server.Server, group raft.GroupID) error {
	ticker := time.NewTicker(pollInterval)
	if group == 0 { // Poll less often with many groups, because each check reads them all.
		ticker.Reset(pollInterval * time.Duration(1+OwnGroupCount(s)/GroupsListedMax))
	}
	defer ticker.Stop()
	waits := make(groupWaits)
	for {
		reason, err := waits.check(s, group)
		if err != nil || reason == "" {
			return err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			cause := context.Cause(ctx)
			if errors.Is(cause, context.DeadlineExceeded) {
				cause = ErrTimeout
			}
			return fmt.Errorf("%w: %s", cause, reason)
		}
	}
}

// groupWaits holds the state of one WaitReady call for each group.
type groupWaits map[raft.GroupID]*groupWait

// check returns why the server is not ready yet, or "" if it is ready. An error means that waiting does not help.
func (w groupWaits) check(s *server.Server, group raft.GroupID) (reason string, err error) {
	if group != 0 {
		g, ok := s.GroupStatus(group)
		if !ok {
			return "", fmt.Errorf("%w: %d", server.ErrNoGroup, group)
		}
		return w.of(group).check(g)
	}
	st := ownStatus(s)
	member := slices.ContainsFunc(st.Groups, func(g server.GroupStatus) bool { return !g.Removed })
	for _, g := range st.Groups {
		if g.Removed && member {
			continue
		}
		why, err := w.of(g.Group).check(g)
		if err != nil {
			return "", inGroup(st, g.Group, err)
		}
		if reason == "" && why != "" {
			reason = inGroup(st, g.Group, errors.New(why)).Error()
		}
	}
	switch {
	case isFailure(st.Err):
		return "", fmt.Errorf("%w: %w", server.ErrFenced, st.Err)
	case st.Stopping:
		return "", server.ErrClosed
	case len(st.UnopenedGroups) > 0:
		return unopenedReason(st), nil
	case len(st.Groups) == 0:
		return "no group is open", nil
	}
	return cmp.Or(reason, shardsStarting(s)), nil
}

func (w groupWaits) of(group raft.GroupID) *groupWait {
	if w[group] == nil {
		w[group] = new(groupWait)
	}
	return w[group]
}

// inGroup adds the group's id to err, unless the server has only the default group.
func inGroup(st server.Status, group raft.GroupID, err error) error {
	if len(st.Groups) == 1 && group == raft.DefaultGroup {
		return err
	}
	return fmt.Errorf("group %d: %w", group, err)
}

func unopenedReason(st server.Status) string {
	return fmt.Sprintf("the application has not opened these groups of the server's store yet: %s", wire.NameGroups(st.UnopenedGroups))
}

// groupWait remembers the index that one replica must apply. The index is fixed for each leader and term, because a
// replica under load might never catch up with a commit index that keeps moving.
type groupWait struct {
	refusedSince time.Time // when a peer's current refusal of this server was first seen; zero if there is none
	leader       raft.ServerID
	term         raft.Term
	target       raft.Index
}

func (w *groupWait) check(g server.GroupStatus) (reason string, err error) {
	switch {
	case g.Refusal == "":
		w.refusedSince = time.Time{}
	case w.refusedSince.IsZero():
		w.refusedSince = time.Now()
	}
	switch {
	case isFailure(g.Fenced):
		return "", fmt.Errorf("%w: %w", server.ErrFenced, g.Fenced)
	case g.Fenced != nil:
		return "", server.ErrClosed
	case g.Refusal != "" && time.Since(w.refusedSince) >= RefusalGrace:
		return "", fmt.Errorf("%w: %s", ErrRefused, g.Refusal)
	}
	replica := ReplicaOf(g)
	if reason = replica.NotReady(0); reason == "" && g.Commit == 0 {
		reason = "nothing is committed yet"
	}
	if reason != "" {
		w.leader = 0
		return reason, nil
	}
	if w.leader != g.Leader || w.term != g.Term {
		w.leader, w.term, w.target = g.Leader, g.Term, g.Commit
		if g.Role == raft.RoleLeader {
			// A new leader serves reads and proposals without delay only after it has applied its own first entry.
			w.target = g.Next - 1
		}
	}
	return replica.NotReady(w.target), nil
}

var errShuttingDown = errors.New("the server is shutting down")

// Confirm returns nil once the server has applied, in all groups, everything that the cluster had acknowledged before
// the call. Unlike WaitReady, it gets each commit index from the leader, so it also detects a server that was cut off
// and cannot tell that it is behind. It fails at once if a group is not open or has no leader. It also
// fails while a group cannot count on the server's vote, because a rolling restart would then stop one server too many.
//
// Confirm ignores a group that the server was removed from, unless the server is in no other group. It ignores shards.
func Confirm(ctx context.Context, s *server.Server) error {
	st := ownStatus(s)
	switch {
	case st.Stopping:
		return errShuttingDown
	case len(st.UnopenedGroups) > 0:
		return errors.New(unopenedReason(st))
	}
	var removal error
	member := false
	for _, g := range st.Groups {
		switch err := confirmGroup(ctx, s, st.Identity.Store, g.Group); {
		case err == nil:
			member = true
		case errors.Is(err, errRemoved):
			removal = inGroup(st, g.Group, err)
		default:
			return inGroup(st, g.Group, err)
		}
	}
	if member {
		return nil
	}
	return removal
}

// confirmGroup is Confirm for one group.
func confirmGroup(ctx context.Context, s *server.Server, store raft.StoreID, group raft.GroupID) error {
	if err := barrierUnlessRemoved(ctx, s, group); err != nil {
		return err
	}
	switch g, _ := s.GroupStatus(group); {
	case g.Removed:
		return errRemoved
	case g.LostData:
		return errors.New("this store has lost data, so it counts towards no majority")
	case awaitsVote(g.Membership, g.ID, store):
		return errors.New("this store does not vote yet: the change of the membership has not finished")
	}
	return nil
}

// awaitsVote reports whether a store has yet to get its place in a group. A joint membership is not enough, because it also
// needs a majority of the previous voters.
func awaitsVote(m raft.Membership, id raft.ServerID, store raft.StoreID) bool {
	isIn := func(list []raft.Member) bool {
		return slices.ContainsFunc(list, func(o raft.Member) bool { return o.ID == id && o.Store == store })
	}
	previous := m.Voters
	if m.Joint() {
		previous = m.Outgoing
	}
	return !isIn(previous) && !isIn(m.Learners)
}

// Barrier is like Server.Barrier, but also works on a witness, which only has to receive the committed entries.
func Barrier(ctx context.Context, s *server.Server, group raft.GroupID) error {
	err := s.Barrier(ctx, group)
	if errors.Is(err, wire.ErrWitness) {
		_, err = s.Members(ctx, group)
	}
	return err
}

var errRemoved = errors.New("this server was removed from the group")

// removalCheckInterval is how often a waiting barrier checks whether its server has been removed.
const removalCheckInterval = 100 * time.Millisecond

// barrierUnlessRemoved runs a barrier, or returns errRemoved if the server is removed before or during the barrier. A
// removed server receives no more entries, so its barrier might never finish.
func barrierUnlessRemoved(ctx context.Context, s *server.Server, group raft.GroupID) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	removed := func() bool { g, _ := s.GroupStatus(group); return g.Removed }
	if removed() {
		return errRemoved
	}
	result := make(chan error, 1)
	go func() { result <- Barrier(ctx, s, group) }()
	ticker := time.NewTicker(removalCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case err := <-result:
			return err
		case <-ticker.C:
			if removed() {
				return errRemoved
			}
		}
	}
}
