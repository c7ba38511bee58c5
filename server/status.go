package server

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/text/logqueue"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Status is the state of a server. All counters restart from zero when the server starts.
type Status struct {
	Identity persistentlog.Identity
	Version  string // version of the oarlock module in the running program
	Err      error  // errors that have stopped replicas, or nil if all are running
	Groups   []GroupStatus
	// UnopenedGroups lists, in ascending order, the groups that are in the server's store but have not been opened.
	// It leaves out a group whose log shows that this server was removed.
	UnopenedGroups []raft.GroupID

	Inbox, Uncommitted, Unapplied BoundStatus // queue usage, summed over all groups
	TailBytes, TailBytesMax       int64

	Saves     uint64 // batches of changes that were made durable
	SaveCalls uint64 // calls of PersistentLog.Save, with one sync each
	SaveBytes uint64 // size of the saved log entries

	StrayMessages uint64 // messages received for groups that this server does not host
	Transport     transport.Status
	LogLinesLost  uint64   // lines that Options.Logger did not write, because it was too slow or failed
	Troubles      []string // problems that an operator must solve (see SetProblem), ordered by name
	Stopping      bool     // whether the server is shutting down
	// Notes has remarks about the server's settings and program. They are not problems.
	Notes []string `json:",omitempty"`
	// Zones says for each zone which of this server's groups, and how many of the cluster's shards, its loss would stop.
	Zones []ZoneLoss `json:",omitempty" msgpack:",omitempty"`

	Latency   latencyStatus
	Events    map[EventKind]uint64      // number of events of each kind, except EventTrace and EventDroppedEvents
	Elections uint64                    // elections that this server has started
	Expiries  map[string]time.Time      // when certificates expire (see SetExpiry)
	Lifetimes map[string]time.Duration  // total validity periods of the certificates (see SetLifetime)
	Room      *persistentlog.SpaceState // disk space on the log's file system, or nil if unknown
}

// GroupStatus is the state of one replica.
type GroupStatus struct {
	raft.Status
	Applied     raft.Index // last log entry that the state machine has executed
	Sessions    int64
	Commands    uint64 // commands executed since the server started
	TailBytes   int64
	Inbox       BoundStatus
	Uncommitted BoundStatus
	Unapplied   BoundStatus
	Reads       ReadCounts
	Waiters     WaiterCounts
	Checks      CheckStatus // the state checks, and whether the replica is quarantined
	QueryPanics uint64      // queries that made the state machine panic since the server started
	Upgrade     UpgradeStatus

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

// Status returns the state of the server, without waiting for disk or network.
func (s *Server) Status() Status {
	st := s.StatusFrom(0, math.MaxInt)
	st.Zones = s.zoneLosses(s.sortedGroups())
	return st
}

// GroupCount returns the number of open groups.
func (s *Server) GroupCount() int { return int(s.groups.open.Load()) }

// StatusFrom is like Status, but Status.Groups has at most count groups, whose ids are at least first. It leaves
// out Status.Zones.
func (s *Server) StatusFrom(first raft.GroupID, count int) Status {
	// The order matters. Read the unopened groups first, so that a group that is being opened is in at least one list. Read
	// the counters last, so that they include the effects of every call that has returned: a turn answers calls before it
	// counts its events, and reading a group waits for its current turn to end.
	unopened := s.unopenedGroups()
	var groups []GroupStatus
	for _, g := range s.groupsFrom(first) {
		if len(groups) >= count {
			break
		}
		if !g.leaving.Load() {
			groups = append(groups, g.status())
		}
	}
	st := Status{
		Groups: groups, UnopenedGroups: unopened,
		Identity: s.shared.Identity(), Err: newStatusError(s.Err()),
		TailBytes: s.shared.tailBudget.Bytes.Load(), TailBytesMax: s.shared.tailBudget.Max,
		Saves: s.writer.saves.Load(), SaveCalls: s.writer.calls.Load(), SaveBytes: s.writer.bytes.Load(),
		StrayMessages: s.strayMessages.Load(), Transport: s.options.Transport.Status(),
		LogLinesLost: logqueue.Of(s.options.Logger).Lost(), Troubles: s.problemMessages(), Notes: s.notes(),
		Version: version(), Stopping: s.isStopping(),
		Events: s.hub.counts.status(), Elections: s.hub.counts.elections.Load(),
	}
	st.Expiries, st.Lifetimes = s.expiries.status()
	st.Inbox, st.Uncommitted, st.Unapplied, st.Latency, st.Room = s.shared.measurements()
	return st
}

// GroupStatus returns the state of one replica. ok is false if the server does not have the group.
func (s *Server) GroupStatus(id raft.GroupID) (st GroupStatus, ok bool) {
	g := s.group(id)
	if g == nil {
		return st, false
	}
	return g.status(), true
}

func (g *group) status() GroupStatus {
	st := g.replica.status()
	st.CommandsHeld = g.s.holdsGroup(g.id)
	return st
}

// measurements returns the state of the three queues of all groups, the latencies, and the disk space if it is known.
func (s *shared) measurements() (inbox, uncommitted, unapplied BoundStatus, _ latencyStatus, _ *persistentlog.SpaceState) {
	b := &s.bounds
	return b.inbox.Status(), b.uncommitted.Status(), b.unapplied.Status(), s.latency.status(), s.space.lastKnown()
}

// recentNotes returns the notes about a recent rejection, and about a restore in progress.
func (s *shared) recentNotes(now time.Duration) []string {
	return append(s.rejectionNotes(now), s.restoreNotes()...)
}

// Status returns the state of the replica.
func (r *replica) Status() GroupStatus {
	st := GroupStatus{
		Status: r.node.Status(), Applied: r.applier.Applied(), Sessions: r.applier.Sessions(),
		Commands: r.applier.Commands(), TailBytes: r.tail.Bytes, Inbox: r.bounds.inbox.Status(),
		Uncommitted: r.bounds.uncommitted.Status(), Unapplied: r.bounds.unapplied.Status(), NoSnapshot: newStatusError(r.restoreErr), Fenced: newStatusError(r.stopErr),
	}
	// A restore's job can find a state on disk that is ahead of the saved commit index. That counts once the job has finished.
	st.Applied = min(st.Applied, max(st.Commit, r.applied))
	st.Timers = r.applier.HasTimers()
	if st.Timers && st.Role == raft.RoleLeader {
		st.TimersNow = max(st.ClusterTime, 1)
	}
	if r.stopErr != nil { // Report a stopped replica as a follower. Its Node would keep its last role forever.
		st.Role, st.Leader, st.Progress, st.Votes = raft.RoleFollower, 0, nil, nil
		st.Lease, st.LeaseEnd, st.Transferring, st.Successor, st.ReadOnly = false, 0, false, 0, false
	}
	// Do not report a leader as removed yet: it must first commit the change and transfer leadership.
	leaving := st.Refused.Reason == raft.RefusalRemoved && st.Role == raft.RoleLeader
	st.Removed = st.Refused.Reason == raft.RefusalRemoved && !leaving
	// Do not report a new member's refusal on a leader or in a shard. It is normal until that member has the bootstrap record.
	expectsNewMembers := st.Role == raft.RoleLeader || r.shared.catalogOwns(r.group.ID)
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
	lostDataAdvice = "this store has lost data; " + newStoreAdvice
)

// explainRefusal is like refusalText, with advice that fits this server. The only voter cannot join; its advice has a
// condition, because the lost entries may have added voters.
func (r *replica) explainRefusal(by raft.ServerID, why raft.Refusal) string {
	self := r.shared.identity.Server
	text := refusalText(self, by, why)
	switch {
	case by == self && r.isOnlyVoter():
		return strings.Replace(text, lostDataAdvice, "this store has lost data; stop the server, and keep its data directory; unless the "+
			"group has another voter, restore a backup, or save what is left: see `oarlock recover --help`", 1)
	case r.shared.hasList.Load():
		return strings.Replace(text, newStoreAdvice, listedNewStoreAdvice, 1)
	}
	return text
}

// refusalText explains a peer's refusal of this server, and what the operator can do about it.
func refusalText(self, by raft.ServerID, why raft.Refusal) string {
	id := func(s raft.ServerID) string { return "server " + strconv.FormatUint(uint64(s), 10) }
	switch why {
	case raft.RefusalLostLog:
		lost := "the log of " + id(self) + " is missing entries that the server had acknowledged: " + lostDataAdvice
		if by == self {
			return lost
		}
		return id(by) + " reports: " + lost
	case raft.RefusalLostBootstrap:
		return id(by) + " reports: " + id(self) + " is new, or has lost the bootstrap record of the group, which exists already; " +
			"stop the server, move its data directory away, and let it join the cluster"
	case raft.RefusalUnrecognizedStore:
		return id(by) + " reports: unrecognized store: " + id(self) + " is registered with a different store id; if its disk was lost, " +
			newStoreAdvice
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
func (r *replica) reportRefusal(t *raft.Trace) {
	if r.reportedRefusals[t.Server] == t.Refusal {
		return
	}
	isBootstrapped := r.bootstrap != nil && r.bootstrap.Complete
	if t.Refusal == raft.RefusalNotBootstrapped && isBootstrapped {
		// A joining server refuses messages until its leader has sent it the bootstrap record. That is not a problem.
		return
	}
	concernsMembership := t.Refusal == raft.RefusalRemoved || t.Refusal == raft.RefusalNotBootstrapped
	if concernsMembership && r.shared.catalogOwns(r.group.ID) {
		return // Such refusals are normal while a shard moves.
	}
	if r.reportedRefusals == nil {
		r.reportedRefusals = make(map[raft.ServerID]raft.Refusal)
	}
	r.reportedRefusals[t.Server] = t.Refusal
	text := r.explainRefusal(t.Server, t.Refusal)
	r.emitEvent(Event{Kind: EventProblem, Server: t.Server, Err: errors.New(text)})
}

// Events returns a new subscription to the server's events. The subscription buffers up to size events.
func (s *Server) Events(size int) *Subscription { return s.hub.subscribe(size) }

// statusError wraps an error in a Status, so that JSON shows the error's message.
type statusError struct{ error }

func newStatusError(err error) error {
	if err == nil {
		return nil
	}
	return statusError{err}
}

// Unwrap returns the underlying error.
func (e statusError) Unwrap() error { return e.error }

// MarshalText implements encoding.TextMarshaler.
func (e statusError) MarshalText() ([]byte, error) { return []byte(e.Error()), nil }

// electionText describes the election progress of a server without a leader, or why the server starts no election. The
// text is empty if there is a leader.
func electionText(st GroupStatus) string {
	switch {
	case st.Leader != 0:
		return ""
	case st.Fenced != nil:
		return "starts no election: it has stopped after a failure"
	case st.Candidacy != raft.CandidacyOpen:
		return "starts no election: " + candidacyText(st.Candidacy)
	case len(st.Votes) == 0:
		return "starts an election if no leader appears"
	}
	texts := make([]string, 0, len(st.Votes))
	for _, v := range st.Votes {
		answer := "has not answered"
		if v.Answered && v.Granted {
			answer = "agreed"
		} else if v.Answered {
			answer = "refused"
		}
		texts = append(texts, "server "+strconv.FormatUint(uint64(v.ID), 10)+" "+answer)
	}
	return "asks for votes: " + strings.Join(texts, ", ")
}

func candidacyText(c raft.Candidacy) string {
	switch c {
	case raft.CandidacyNotBootstrapped:
		return "it is waiting for the initial members or waiting to be added to the group"
	case raft.CandidacyLostLog:
		return "its store has lost data that it had acknowledged"
	case raft.CandidacyRemoved:
		return "it was removed from the group"
	case raft.CandidacyNoVoter:
		return "it is not a voter"
	case raft.CandidacyRestoring:
		return "its state machine is being restored from a snapshot"
	case raft.CandidacyNeedSnapshot:
		return "its state machine cannot be restored without a leader's snapshot"
	case raft.CandidacyStorageHung:
		return "its disk does not respond"
	case raft.CandidacySuspended:
		return "its log has contradicted a leader's, and it waits for a leader that has the same log"
	case raft.CandidacyWitness:
		return "it is a witness, and leads only to pass on its log"
	}
	return "unknown reason: " + strconv.Itoa(int(c))
}
