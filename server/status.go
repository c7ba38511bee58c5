package server

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/costs"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/text/logqueue"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/internal/zones"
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
	// Kinds identifies those Troubles and Notes on which oarlock's own code acts.
	Kinds wire.Kinds `json:",omitempty" msgpack:",omitempty"`
	// Zones says for each zone which of this server's groups, and how many of the cluster's shards, its loss would stop.
	Zones []ZoneLoss `json:",omitempty" msgpack:",omitempty"`

	Latency   replica.LatencyStatus
	Events    map[EventKind]uint64      // number of events of each kind, except EventTrace and EventDroppedEvents
	Elections uint64                    // elections that this server has started
	Expiries  map[string]time.Time      // when certificates expire (see SetExpiry)
	Lifetimes map[string]time.Duration  // total validity periods of the certificates (see SetLifetime)
	Room      *persistentlog.SpaceState // disk space on the log's file system, or nil if unknown
}

// GroupStatus is the state of one replica. It has the fields of [raft.Status], such as Role, Leader, Term and Commit,
// and further ones, such as Applied, Checks, Upgrade, LastBackup and Removed. [replica.GroupStatus] describes them:
//
//	go doc github.com/oarlock/oarlock/internal/replica.GroupStatus
type GroupStatus = replica.GroupStatus

// BoundStatus is the state of a queue with a size limit. Its fields are Bytes, BytesPeak, BytesMax and Refused; see
// [replica.BoundStatus].
type BoundStatus = replica.BoundStatus

// ReadCounts counts the queries and barriers that a replica has received since it started. Its fields are Linearizable,
// Lease, Bounded, Stale, Leased, Confirmed and Behind; see [replica.ReadCounts].
type ReadCounts = replica.ReadCounts

// WaiterCounts describes the queries that wait on a replica (see statemachine.NotYet). Its fields are Waiting, Wakeups,
// Returned and Refused; see [replica.WaiterCounts].
type WaiterCounts = replica.WaiterCounts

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
		Identity: s.shared.Identity(), Err: replica.NewStatusError(s.Err()),
		TailBytes: s.shared.TailBudget.Bytes.Load(), TailBytesMax: s.shared.TailBudget.Max,
		Saves: s.writer.saves.Load(), SaveCalls: s.writer.calls.Load(), SaveBytes: s.writer.bytes.Load(),
		StrayMessages: s.strayMessages.Load(), Transport: s.options.Transport.Status(),
		LogLinesLost: logqueue.Of(s.options.Logger).Lost(), Version: version(),
		Events: s.hub.counts.status(), Elections: s.hub.counts.elections.Load(),
	}
	st.Troubles, st.Notes = s.problemMessages(&st.Kinds), s.notes(&st.Kinds)
	st.Stopping = s.isStopping()
	st.Expiries, st.Lifetimes = s.expiries.status()
	st.Inbox, st.Uncommitted, st.Unapplied, st.Latency, st.Room = s.shared.Measurements()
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
	st := g.replica.Status()
	st.CommandsHeld = g.s.holdsGroup(g.id)
	st.RejectsCommands = st.RejectsCommands || st.CommandsHeld && st.Role == raft.RoleLeader
	return st
}

// Events returns a new subscription to the server's events. The subscription buffers up to size events.
func (s *Server) Events(size int) *Subscription { return s.hub.subscribe(size) }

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

// ZoneLoss says what the loss of one zone would stop, if all other servers were up. A member's zone is the tag "zone" of its
// Profile. The fields are Zone, the name; Servers, the ids of its members; StoppedGroups, the ids of the groups that would
// stop, other than the catalog and shards; and StoppedShards, the number of shards that would stop.
type ZoneLoss = wire.ZoneLoss

// zoneLosses returns the effect of each zone's loss on the given groups, which are sorted by id, and on all shards.
func (s *Server) zoneLosses(groups []*group) []ZoneLoss {
	if !s.shared.Profiles.Any() {
		return nil
	}
	profiles, memberships := make(map[raft.ServerID]Profile), make(map[raft.GroupID]raft.Membership)
	for _, g := range groups {
		if s.shared.CatalogOwns(g.id) {
			break
		}
		if st := g.status(); !st.Removed {
			memberships[g.id] = st.Membership
			s.shared.Profiles.Collect(st.Membership, profiles)
		}
	}
	return zones.Losses(profiles, memberships, s.shared.CatalogCopy())
}

// zoneNotes returns a note if this server is the only member without a zone, or if its zone may be misspelled.
func (s *Server) zoneNotes() []string {
	g := s.group(raft.DefaultGroup)
	if g == nil || !s.shared.Profiles.Any() {
		return nil
	}
	profiles, membership := make(map[raft.ServerID]Profile), g.status().Membership
	s.shared.Profiles.Collect(membership, profiles)
	zone := s.options.Profile.Tags[wire.ZoneTag]
	if other := zones.Similar(profiles, zone); other != "" {
		return []string{fmt.Sprintf(`the zones %q and %q differ only in spaces or case, but count as two; `+
			`if they are one, correct the tag "zone", and restart that server`, min(zone, other), max(zone, other))}
	}
	if zone != "" || zones.Untagged(profiles, membership) != s.shared.Identity().Server {
		return nil
	}
	return []string{`this is the only server without a zone, so it counts as a zone of its own; give it the tag "zone", and restart it`}
}

// costHandle gives the embedded field of Server an unexported name.
type costHandle = costs.Handle

func (s *Server) countCosts() costs.Counts {
	counts := costs.Counts{Messages: s.options.Transport.Status().SentMessages, HandOffs: s.pool.handOffs()}
	for _, g := range s.sortedGroups() {
		counts.Turns += g.turns.Load()
	}
	return counts
}
