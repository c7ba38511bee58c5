package replica

import (
	"errors"
	"strconv"
	"time"

	"github.com/oarlock/oarlock/internal/spares"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// GroupStatus is the state of one replica.
type GroupStatus struct {
	raft.Status
	Applied     raft.Index // last log entry that the state machine has executed
	Sessions    int64
	Commands    uint64 // commands executed since the server started
	NewCommands uint64 `json:",omitempty"` // Commands, without the replay of the log that the server had at its start
	TailBytes   int64
	Inbox       BoundStatus
	Uncommitted BoundStatus
	Unapplied   BoundStatus
	Reads       ReadCounts
	Waiters     WaiterCounts
	Checks      wire.CheckStatus // the state checks, and whether the replica is quarantined
	QueryPanics uint64           // queries that made the state machine panic since the server started
	Upgrade     wire.UpgradeStatus

	SnapshotBytes int64         // size of the newest snapshot
	SnapshotTook  time.Duration // time taken to capture and write the last snapshot, without its pauses
	// LastBackup is the time of the last good backup: a verified, stored backup or archive has every write that was
	// acknowledged before it. It is zero if none was reported (see client.Client.RecordBackup).
	LastBackup time.Time

	// Quiet is true while the group is idle and sends no heartbeats. Only a server with several groups has quiet replicas.
	Quiet bool `json:",omitempty"`

	// Lost is the number of peer messages that were dropped because the inbox was full.
	Lost uint64
	// Refusal explains why a peer is rejecting this server's messages and how to fix that. It is normally empty.
	Refusal string
	// Removed is true if this server was removed from the group. Leaving it running does not affect the group.
	Removed bool
	// LostData is true if the server's store has lost acknowledged data. Until the store is replaced, this server
	// does not count towards a majority.
	LostData bool
	// NoSnapshot is the error that prevents the state machine from being restored from local storage, or nil.
	NoSnapshot error
	// Fenced is the error that stopped the replica, or nil if the replica is running. A stopped replica reports
	// itself as a follower that knows no leader.
	Fenced error

	// History identifies the group's bootstrap record; it is empty until the bootstrap is complete. Servers with
	// different histories exchange no messages.
	History string
	// Applications lists the application's name, followed by the other names that the replica accepts from peers while a
	// rename is possible. An empty string stands for an unnamed application (see statemachine.Identified).
	Applications []string
	// ApplicationRecorded is true once the store has recorded Applications[0].
	ApplicationRecorded bool

	// GroupDetails has further fields, which clients receive unchanged.
	wire.GroupDetails
}

// Measurements returns the state of the three queues of all groups, the latencies, and the disk space if it is known.
func (s *Shared) Measurements() (inbox, uncommitted, unapplied BoundStatus, _ LatencyStatus, _ *persistentlog.SpaceState) {
	b := &s.bounds
	return b.inbox.Status(), b.uncommitted.Status(), b.unapplied.Status(), s.latency.status(), s.Space.lastKnown()
}

// RecentNotes returns the notes about a recent rejection, and about a restore in progress.
func (s *Shared) RecentNotes(now time.Duration) []string {
	return append(s.rejectionNotes(now), s.restoreNotes()...)
}

// Status returns the state of the replica.
func (r *Replica) Status() GroupStatus {
	st := GroupStatus{
		Status: r.node.Status(), Applied: r.applier.Applied(), Sessions: r.applier.Sessions(),
		Commands: r.applier.Commands(), TailBytes: r.tail.Bytes, Inbox: r.bounds.inbox.Status(),
		Uncommitted: r.bounds.uncommitted.Status(), Unapplied: r.bounds.unapplied.Status(), NoSnapshot: NewStatusError(r.restoreErr), Fenced: NewStatusError(r.stopErr),
	}
	// A restore's job can find a state on disk that is ahead of the saved commit index. That counts once the job has finished.
	st.Applied = min(st.Applied, max(st.Commit, r.applied))
	st.Timers, st.NewCommands = r.applier.HasTimers(), r.applier.NewCommands()
	if st.Timers && st.Role == raft.RoleLeader {
		st.TimersNow = max(st.ClusterTime, 1)
	}
	if r.stopErr != nil { // Report a stopped replica as a follower. Its Node would keep its last role forever.
		st.Role, st.Leader, st.Progress, st.Votes = raft.RoleFollower, 0, nil, nil
		st.Lease, st.LeaseEnd, st.Transferring, st.Successor, st.ReadOnly = false, 0, false, 0, false
	}
	st.RejectsCommands = st.Role == raft.RoleLeader && r.proposals.checkProposable(&proposal{Proposal: Proposal{Kind: raft.KindCommand}}) != nil
	// Do not report a leader as removed yet: it must first commit the change and transfer leadership.
	leaving := st.Refused.Reason == raft.RefusalRemoved && st.Role == raft.RoleLeader
	st.Removed = st.Refused.Reason == raft.RefusalRemoved && !leaving
	// Do not report a new member's refusal on a leader or in a shard. It is normal until that member has the bootstrap record.
	expectsNewMembers := st.Role == raft.RoleLeader || r.shared.CatalogOwns(r.group.ID)
	adding := st.Refused.Reason == raft.RefusalNotBootstrapped && expectsNewMembers
	if by := st.Refused.By; by != 0 && !leaving && !adding {
		st.Refusal = r.explainRefusal(by, st.Refused.Reason)
	}
	st.LostData = st.LostLog || st.Refused.Reason == raft.RefusalLostBootstrap
	if r.node.Erased() { // An erased replica is removed, even if its log does not show that, and needs no restore.
		st.Removed, st.NoSnapshot = true, nil
		if st.Refused.Reason == raft.RefusalRemoved {
			st.Refusal = ""
		}
	}
	for _, p := range r.parts {
		p.addStatus(&st)
	}
	r.addSpares(&st) // This needs the silence of quiet followers, which a part adds.
	return st
}

// These tell the operator how to replace a store.
const (
	newStoreAdvice = "stop the server, move its data directory away, run `oarlock join`, start the server, and run " +
		"`oarlock member replace`; a program without a cluster file starts on the empty directory with Options.ReplaceDisk instead"
	listedNewStoreAdvice = "stop the server, move its data directory away, and start it with Options.ReplaceDisk " +
		"(member.replace_store in the settings file)"
	// The only voter cannot join. Its advice has a condition, because the lost entries may have added voters.
	onlyVoterAdvice = "stop the server, and keep its data directory; unless the group has another voter, restore a backup, " +
		"or save what is left: see `oarlock recover --help`"
)

// explainRefusal is like refusalText, with advice that fits this server.
func (r *Replica) explainRefusal(by raft.ServerID, why raft.Refusal) string {
	self := r.shared.identity.Server
	advice := newStoreAdvice
	switch {
	case why == raft.RefusalLostLog && by == self && r.isOnlyVoter():
		advice = onlyVoterAdvice
	case r.shared.hasList.Load():
		advice = listedNewStoreAdvice
	}
	return refusalText(self, by, why, advice)
}

// refusalText explains a peer's refusal of this server, and what the operator can do about it.
func refusalText(self, by raft.ServerID, why raft.Refusal, storeAdvice string) string {
	id := func(s raft.ServerID) string { return "server " + strconv.FormatUint(uint64(s), 10) }
	switch why {
	case raft.RefusalLostLog:
		lost := "the log of " + id(self) + " is missing entries that the server had acknowledged: this store has lost data; " + storeAdvice
		if by == self {
			return lost
		}
		return id(by) + " reports: " + lost
	case raft.RefusalLostBootstrap:
		return id(by) + " reports: " + id(self) + " is new, or has lost the bootstrap record of the group, which exists already; " +
			"stop the server, move its data directory away, and let it join the cluster"
	case raft.RefusalUnrecognizedStore:
		return id(by) + " reports: unrecognized store: " + id(self) + " is registered with a different store id; if its disk was lost, " +
			storeAdvice
	case raft.RefusalRemoved:
		removed := id(self) + " was removed from the group; if it is in no other group, stop it, " +
			"and keep its data directory until the data is no longer needed"
		if by == self {
			return removed
		}
		return id(by) + " reports: " + removed
	}
	return id(by) + " reports: " + why.String()
}

// reportRefusal emits an event for a peer's refusal, which only an operator can resolve. A refused server keeps sending
// requests, so the event is emitted only when the peer's reason changes.
func (r *Replica) reportRefusal(t *raft.Trace) {
	if r.reportedRefusals[t.Server] == t.Refusal {
		return
	}
	isBootstrapped := r.bootstrap != nil && r.bootstrap.Complete
	if t.Refusal == raft.RefusalNotBootstrapped && isBootstrapped {
		// A joining server refuses messages until its leader has sent it the bootstrap record. That is not a problem.
		return
	}
	concernsMembership := t.Refusal == raft.RefusalRemoved || t.Refusal == raft.RefusalNotBootstrapped
	if concernsMembership && r.shared.CatalogOwns(r.group.ID) {
		return // Such refusals are normal while a shard moves.
	}
	if r.reportedRefusals == nil {
		r.reportedRefusals = make(map[raft.ServerID]raft.Refusal)
	}
	r.reportedRefusals[t.Server] = t.Refusal
	text := r.explainRefusal(t.Server, t.Refusal)
	r.emitEvent(Event{Kind: EventProblem, Server: t.Server, Err: errors.New(text)})
}

// statusError wraps an error in a Status, so that JSON shows the error's message.
type statusError struct{ error }

// NewStatusError wraps an error for a status, so that JSON shows its message. It returns nil for nil.
func NewStatusError(err error) error {
	if err == nil {
		return nil
	}
	return statusError{err}
}

// Unwrap returns the underlying error.
func (e statusError) Unwrap() error { return e.error }

// MarshalText implements encoding.TextMarshaler.
func (e statusError) MarshalText() ([]byte, error) { return []byte(e.Error()), nil }

func (r *Replica) report() wire.ReplicaReport {
	st := r.Status()
	report := wire.ReplicaReport{
		Group: r.group.ID, Server: r.shared.identity.Server, Store: r.shared.identity.Store,
		Membership: raft.MembershipAt{Index: st.MembershipIndex, Membership: st.Membership},
		Term:       uint64(st.Term), Leader: uint64(st.Leader),
		Stopped: st.Fenced != nil, LostData: st.LostData, StorageHung: st.StorageHung, DiskFull: st.Full,
		ApplyHung: st.ApplyHung > 0, NoSnapshot: st.NoSnapshot != nil, Quarantined: st.Checks.Quarantined || st.Checks.Replacing,
		Witness: st.Witness, StoreDeleted: st.StoreDeleted, Rejecting: st.RejectsCommands, Build: st.Checks.Build,
		Troubled: st.Refusal != "" || len(st.Checks.Differences) > 0,
	}
	if st.Role == raft.RoleLeader {
		report.Release = r.upgrades.releaseReport(&st.Upgrade)
	}
	if r.shared.CatalogOwns(r.group.ID) && (st.Removed || !st.Born) {
		report.NotOpen = true // Such a replica is arriving or leaving.
	}
	for _, p := range st.Progress {
		match, silent := p.Match, p.Silent >= r.timeoutMax()
		if match <= 1 && st.First > 1 { // No match yet: count from the log's start, since a restored group does not begin at 1.
			match = st.First - 1
		}
		report.Followers = append(report.Followers, wire.FollowerReport{
			Server: uint64(p.ID), Store: p.Store, Silent: silent, Unheard: silent && p.Match <= 1,
			Fetching: p.State == raft.ProgressSnapshot, LostData: p.LostLog, DiskFull: p.Full, Stalled: p.Stalled,
			Behind:  uint64(max(st.Next-1, match) - match),
			Witness: r.isWitness(raft.Member{ID: p.ID, Store: p.Store}),
		})
	}
	return report
}

// SparesOf describes a group that this server leads.
func (s *Shared) SparesOf(leader *raft.Status) spares.Group {
	g := spares.Group{Leader: leader, Profiles: make(map[raft.ServerID]wire.Profile), Catalog: s.CatalogCopy()}
	s.Profiles.Collect(leader.Membership, g.Profiles)
	return g
}

// addSpares counts the spares in the status of the default group's leader.
func (r *Replica) addSpares(st *GroupStatus) {
	if r.group.ID == raft.DefaultGroup && st.Role == raft.RoleLeader && r.shared.Profiles.Any() {
		g := r.shared.SparesOf(&st.Status)
		st.Spares, st.SparesReady = len(g.Marked()), len(g.Ready())
	}
}
