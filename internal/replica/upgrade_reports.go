package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// programReport tells the leader what a member's program implements. It is valid for one process run of that member.
type programReport struct {
	VersionMin uint64   `msgpack:"version_min"`
	VersionMax uint64   `msgpack:"version_max"`
	Schema     []string `msgpack:"schema,omitempty"` // sorted
	LevelMax   uint64   `msgpack:"level_max"`
	// Conditional has the sorted items that turn Schema into strictSchema, which is not sent.
	Conditional  []string `msgpack:"conditional,omitempty"`
	strictSchema []string
	// Initial is true if this process run took part in the group's bootstrap and allows the group to take its first rules.
	Initial bool `msgpack:"initial,omitempty"`
	// Uncompared is true while the member blocks an activation for some time, and Stopped if that lasts. NeedsCheck is true if it
	// lacks a state check of all members. Unlike the fields above, these change during a process run.
	Uncompared bool `msgpack:"uncompared,omitempty"`
	Stopped    bool `msgpack:"stopped,omitempty"`
	NeedsCheck bool `msgpack:"needs_check,omitempty"`
	// Doubted and DoubtsPanic are two further reasons for which a member of 0.11.0 blocks an activation.
	Doubted     bool `msgpack:"doubted,omitempty"`
	DoubtsPanic bool `msgpack:"doubts_panic,omitempty"`
	// Build is set if the member passes the seals.
	Build uint64 `msgpack:"build,omitempty"`
	// Readiness tells whether the group may rise to the next level. It changes during a process run. 0.11.0 needs the
	// key also for a zero value.
	Readiness readinessReport `msgpack:"readiness"`
	// HoldsLevelZero is true if this replica has stored a levelZeroHold.
	HoldsLevelZero bool `msgpack:"holds_level_zero,omitempty"`
	// Limits has the limits that the member's settings state, by their keys.
	Limits map[string]int64 `msgpack:"limits,omitempty"`
	// Application is what a witness should record. Only the answer to a witness's request has it.
	Application *appname.Record `msgpack:"application,omitempty"`
}

func (p *programReport) implements(version uint64) bool {
	return p.VersionMin <= version && version <= p.VersionMax
}

func (p *programReport) blocksActivation() bool {
	return p.Uncompared || p.Stopped || p.Doubted || p.DoubtsPanic
}

func (p *programReport) describeVersions() string {
	return apply.DescribeVersions(p.VersionMin, p.VersionMax)
}

// peerProgram is what a replica knows about the program of another server.
type peerProgram struct {
	id     raft.ServerID
	store  raft.StoreID
	run    raft.RunID     // the peer's process run that sent the latest response or report
	report *programReport // the report from the peer's current process run, or nil
	// initial is the report sent during the bootstrap, or nil. It is kept when the member restarts, so that an early
	// restart does not keep a new group from being finalized.
	initial *programReport
	firstAt time.Duration // when the first message of the peer's current process run arrived
	lastAt  time.Duration // when the peer's latest response or report arrived
	askAt   time.Duration // the earliest time for the next request for a report

	reportAt time.Duration // when the report arrived
}

// ownReport returns the report for this server's program. A schema that does not fit into an entry is left out.
func (u *upgrades) ownReport(initial bool) programReport {
	r := u.r
	p := r.applier.Program()
	report := programReport{VersionMin: p.VersionMin, VersionMax: p.VersionMax, Schema: p.Schema, LevelMax: p.LevelMax, Initial: initial}
	report.Conditional, report.strictSchema = p.Conditional, p.StrictSchema
	report.Limits = statedLimits(r.group.Limits)
	limit := min(statemachine.SchemaBytesMax, r.shared.options.CommandBytesMax)
	if report.schemaBytes() > limit { // The rest may fit, as it did before the library added names.
		report.Schema = slices.DeleteFunc(slices.Clone(p.Schema), wire.IsNameItem)
		report.strictSchema = wire.StrictSchema(report.Schema, report.Conditional)
	}
	if size := report.schemaBytes(); p.Schema != nil && size > limit {
		report.Schema, report.strictSchema = nil, nil
		r.setProblem(fmt.Sprintf("schema of group %d", r.group.ID), fmt.Errorf(
			"the schema of group %d has %d bytes, but at most %d fit into an entry, so new fields and methods are not activated, "+
				"nor is a migration that comes with new fields: use fewer types, or raise sizes.command_bytes_max if it is below 1 MiB",
			r.group.ID, size, limit))
	}
	return report
}

// schemaBytes returns the size of rules with the larger of the program's schemas.
func (p *programReport) schemaBytes() int {
	return max(len(wire.AppendRules(nil, wire.Rules{Schema: p.Schema})), len(wire.AppendRules(nil, wire.Rules{Schema: p.strictSchema})))
}

// currentReport returns the report by which the leader may activate. Without its schema, it also omits a version whose
// migration could move data into inactive fields, which no snapshot keeps. known is false until the state shows which
// fields are active.
func (u *upgrades) currentReport() (report *programReport, known bool) {
	r, current := u.r, u.own
	current.Readiness, current.HoldsLevelZero = u.reportReadiness(), u.levelZero.held && !r.applier.Rules().Finalized()
	blocks, lasts := u.blocksActivation()
	current.Uncompared, current.Stopped = blocks && !lasts, lasts
	current.NeedsCheck = blocks && current.Readiness.NeedsCheck && !r.findings.hasFinding()
	if r.seals.enabled {
		current.Build = r.checks.build
	}
	if u.own.Schema != nil || !r.applier.Program().IsLayer() || u.own.VersionMin == u.own.VersionMax {
		return &current, true
	}
	if !r.hasState() || r.lag.catchUpTo == 0 || r.applied < r.lag.catchUpTo {
		return &current, false
	}
	if version := r.applier.Inspection().MigrationNeedsSchema; version > current.VersionMin {
		current.VersionMax = min(current.VersionMax, version-1)
	}
	return &current, true
}

// sendReport sends nothing while the report is not known, because the leader keeps asking. A new member cannot wait: the
// leader wants its report before it sends the state.
func (u *upgrades) sendReport(to raft.Member) {
	if report, known := u.currentReport(); known || u.startedEmpty {
		u.r.sendNotice(to, topicProgram, report)
	}
}

// reportChange lets the leader plan again, because this member's report has changed.
func (u *upgrades) reportChange() {
	u.changed = true
	if r := u.r; r.leader != 0 && r.role != raft.RoleLeader {
		u.sendReport(raft.Member{ID: r.leader})
	}
}

// answerReportRequest sends this server's report to the sender of m. A witness asks regularly, and needs no schema.
func (u *upgrades) answerReportRequest(m *raft.Message) {
	if !m.FromWitness {
		u.sendReport(SenderOf(m))
		return
	}
	report := u.own
	report.Schema, report.Application = nil, u.r.identity.recordForWitness()
	u.r.sendNotice(SenderOf(m), topicProgram, &report)
}

// sendInitialReports sends this server's programReport to the other initial members, because any of them may become the
// first leader. It runs when a bootstrap record arrives: all members have started by then, and this server has not
// confirmed the record yet. The reports are repeated only if the bootstrap takes longer than a heartbeat interval.
func (u *upgrades) sendInitialReports(now time.Duration) {
	u.initialReportAt = now + u.r.group.HeartbeatInterval
	for _, m := range u.r.group.Founders {
		if m.ID != u.r.shared.identity.Server {
			u.sendReport(raft.Member{ID: m.ID})
		}
	}
}

// findProgram returns what is known about a server's program, or nil.
func (u *upgrades) findProgram(id raft.ServerID, store raft.StoreID) *peerProgram {
	for i := range u.peers {
		if p := &u.peers[i]; p.id == id && p.store == store {
			return p
		}
	}
	return nil
}

// senderProgram returns the peerProgram of a message's sender, or nil if the sender is not a member. If the sender has
// restarted, its report is discarded, because its program may have been replaced.
func (u *upgrades) senderProgram(now time.Duration, m *raft.Message) *peerProgram {
	r := u.r
	p := u.findProgram(m.From, m.FromStore)
	if p == nil {
		_, member := r.membership.Find(m.From, m.FromStore)
		initial := len(r.membership.Voters) == 0 && slices.ContainsFunc(r.group.Founders, func(f raft.Member) bool { return f.ID == m.From })
		if !member && !initial {
			return nil
		}
		u.peers = append(u.peers, peerProgram{id: m.From, store: m.FromStore, run: m.FromRun, firstAt: now})
		p = &u.peers[len(u.peers)-1]
	}
	if p.run != m.FromRun {
		*p = peerProgram{id: p.id, store: p.store, run: m.FromRun, initial: p.initial, firstAt: now}
	}
	if now-p.lastAt > r.timeoutMax() {
		u.changed = true // the server was unreachable, which may have prevented an activation
		r.lastBackup.sendAgain()
	}
	p.lastAt = now
	return p
}

// appendPeerSchemas appends the schemas that differ from this server's. It includes those of unreachable members, which
// probably return with the same program.
func (u *upgrades) appendPeerSchemas(schemas [][]string) [][]string {
	for i := range u.peers {
		report := u.peers[i].report
		if report != nil && len(report.Schema) > 0 && !isSameSlice(report.Schema, u.own.Schema) {
			schemas = append(schemas, report.Schema)
		}
	}
	return schemas
}

// isSameSlice reports whether two schemas that are not empty share their memory, as receiveReport arranges for equal ones.
func isSameSlice(a, b []string) bool { return len(a) > 0 && len(a) == len(b) && &a[0] == &b[0] }

// noteBeat counts a beat as a response of its sender.
func (u *upgrades) noteBeat(c raft.Contact) {
	if p := u.findProgram(c.Peer.ID, c.Peer.Store); p != nil {
		p.lastAt = max(p.lastAt, c.At)
	}
}

// forgetFormerMembers deletes the records of servers that are not members.
func (u *upgrades) forgetFormerMembers() {
	u.changed = true
	u.peers = slices.DeleteFunc(u.peers, func(p peerProgram) bool {
		_, member := u.r.membership.Find(p.id, p.store)
		return !member
	})
}

func (u *upgrades) receiveReport(now time.Duration, m *raft.Message, body []byte) error {
	report := new(programReport)
	if err := wire.DecodeClientValue(body, report); err != nil {
		return err
	}
	if report.VersionMin == 0 || report.VersionMin > report.VersionMax || !slices.IsSorted(report.Schema) {
		return errors.New("the report of a program has an invalid range of versions or an unsorted schema")
	}
	u.r.witness.noteReport(m, report)
	p := u.senderProgram(now, m)
	if p == nil {
		return nil
	}
	if slices.Equal(report.Schema, u.own.Schema) && slices.Equal(report.Conditional, u.own.Conditional) {
		// Share the slices to save memory. Most members run the same program.
		report.Schema, report.Conditional, report.strictSchema = u.own.Schema, u.own.Conditional, u.own.strictSchema
	} else {
		report.strictSchema = wire.StrictSchema(report.Schema, report.Conditional)
	}
	p.report, p.reportAt, u.changed = report, now, true
	u.r.answers.noteBuild(SenderOf(m), report.Build)
	u.shareLevelZeroHold(SenderOf(m), report)
	if report.Initial {
		p.initial = report
	}
	return nil
}

// exchangeReports sends or requests a programReport if a Raft message shows that one is missing. Reports need no timer,
// so an idle group sends none. The result is false if the message must be dropped.
func (u *upgrades) exchangeReports(now time.Duration, m *raft.Message) (deliver bool) {
	switch m.Type {
	case raft.MessageBootstrapRequest, raft.MessageBootstrapResponse:
		isReportDue := u.own.Initial && now >= u.initialReportAt
		allHaveStarted := !m.Birth.IsZero()
		if isReportDue && allHaveStarted && !u.r.node.Bootstrap().Complete {
			u.sendInitialReports(now)
		}
	case raft.MessageAppendRequest, raft.MessageHeartbeatRequest:
		u.hasFollowed = u.hasFollowed || !m.FromWitness
		if m.Term > u.reportedTerm {
			u.reportedTerm, u.reportedTo = m.Term, SenderOf(m)
			u.sendReport(SenderOf(m))
		}
	case raft.MessageAppendResponse, raft.MessageHeartbeatResponse:
		if u.r.role != raft.RoleLeader {
			break
		}
		if p := u.senderProgram(now, m); p != nil {
			u.requestReport(now, m, p)
			return !u.isUnfitNewMember(now, p)
		}
	}
	return true
}

// requestReport asks the sender of a response for its report, unless the leader has it.
func (u *upgrades) requestReport(now time.Duration, m *raft.Message, p *peerProgram) {
	// A doubt can end during a process run, so the leader keeps asking while an activation is blocked.
	isInDoubt := p.report != nil && p.report.blocksActivation()
	awaitsEndOfDoubt := isInDoubt && len(u.leader.doubted) > 0
	wanted := p.report == nil || awaitsEndOfDoubt
	if wanted && now >= p.askAt {
		p.askAt = now + u.r.group.HeartbeatInterval
		u.r.sendNotice(SenderOf(m), topicProgramRequest, nil)
	}
}

// awaitsReport reports whether a member answers, but has not reported its program.
func (u *upgrades) awaitsReport() bool {
	for i := range u.peers {
		if p := &u.peers[i]; p.report == nil && u.r.now-p.lastAt < u.r.timeoutMax() {
			return true
		}
	}
	return false
}

// isUnfitNewMember reports whether a server that is being added must not catch up, because its program may be unable to
// execute the log. If the program is known to be unable, the membership change is aborted.
func (u *upgrades) isUnfitNewMember(now time.Duration, p *peerProgram) bool {
	r := u.r
	if !r.membership.Changing() || r.membership.Joint() || r.membership.IsVoter(p.id, p.store) {
		return false
	}
	if !slices.ContainsFunc(r.membership.WantedVoters, func(m raft.Member) bool { return m.ID == p.id && m.Store == p.store }) {
		return false
	}
	if !u.isCaughtUpLeader() {
		return true
	}
	why := r.witnessRules.checkNewVoter(p)
	if why == "" && !r.isWitness(raft.Member{ID: p.id, Store: p.store}) {
		why = p.unfitReason(u.newestRules())
	}
	if why == "" {
		// In a finalized group, wait for the new member's report. Limit the wait, because a program's own transport
		// may drop every notice.
		needsReport := u.newestRules().Finalized() && p.report == nil
		hasWaitedEnough := now-p.firstAt >= r.timeoutMax()
		return needsReport && !hasWaitedEnough
	}
	if r.node.ChangeMembership(now, raft.MembershipChange{Cancel: true}) == nil { // if this fails, the member's next response triggers a retry
		u.unfit = &raft.GaveUp{Member: raft.Member{ID: p.id}, Reason: why}
	}
	return true
}

// takeUnfit returns and clears the reason why this leader cancelled the membership change. It returns nil if no
// change was cancelled.
func (u *upgrades) takeUnfit() (why *raft.GaveUp) {
	why, u.unfit = u.unfit, nil
	return why
}

// unfitReason returns why the server cannot execute entries under the given rules, or "" if it may be able to.
func (p *peerProgram) unfitReason(rules wire.Rules) string {
	switch {
	case p.report != nil && p.report.LevelMax < rules.Level:
		return lacksLevelReason(rules.Level)
	case p.report != nil && !p.report.implements(rules.Version):
		return fmt.Sprintf("its program implements %s, but the active version is %d: start a program that implements version %d",
			p.report.describeVersions(), rules.Version, rules.Version)
	}
	return ""
}

// memberProgram is a member with its report, or with the reason why the leader has no usable report.
type memberProgram struct {
	id       raft.ServerID
	run      raft.RunID // the process run that has sent report; zero for this server
	report   *programReport
	reportAt time.Duration
	missing  string
	isSilent bool // the report is missing because the member does not respond
}

// kindOfMissing returns the kind of a refusal that names the members without a report.
func kindOfMissing(programs []memberProgram) wire.Kind {
	if slices.ContainsFunc(programs, func(p memberProgram) bool { return p.isSilent }) {
		return wire.KindMemberUnreachable
	}
	return ""
}

// memberPrograms returns the current reports of all full members, including learners and servers that are being added.
func (u *upgrades) memberPrograms() (all []memberProgram, complete bool) {
	return u.programsOf(u.r.withoutWitnesses(u.r.membership).Members())
}

// programsOf returns the current reports of some members. The report of an unreachable member does not count, because the
// member may come back with another program.
func (u *upgrades) programsOf(members []raft.Member) (all []memberProgram, complete bool) {
	r := u.r
	complete = true
	for _, m := range members {
		entry := memberProgram{id: m.ID}
		switch p := u.findProgram(m.ID, m.Store); {
		case r.isSelf(m):
			entry.report, _ = u.currentReport() // A leader decides only after it has caught up.
			entry.reportAt = r.now
		case p == nil || r.now-p.lastAt > r.timeoutMax():
			entry.missing, entry.isSilent = "it is unreachable or has stopped: start it, or remove it from the group", true
		case p.report == nil:
			entry.missing = "it has not reported its program: if this lasts, check that the transport delivers Message.Notice"
		default:
			entry = memberProgram{id: m.ID, run: p.run, report: p.report, reportAt: p.reportAt}
		}
		if entry.report != nil {
			entry.report = entry.report.under(u.newestRules())
		}
		all, complete = append(all, entry), complete && entry.report != nil
	}
	return all, complete
}

// allRespondedSince reports whether a response of every other full member has arrived after the given time.
func (u *upgrades) allRespondedSince(at time.Duration) bool {
	return !slices.ContainsFunc(u.r.withoutWitnesses(u.r.membership).Members(), func(m raft.Member) bool {
		p := u.findProgram(m.ID, m.Store)
		hasResponded := p != nil && p.lastAt > at
		return !u.r.isSelf(m) && !hasResponded
	})
}

// initialPrograms returns the reports that all full members sent during the bootstrap, or nil if one is missing.
func (u *upgrades) initialPrograms() (all []memberProgram) {
	r := u.r
	for _, m := range r.withoutWitnesses(r.membership).Members() {
		switch p := u.findProgram(m.ID, m.Store); {
		case r.isSelf(m):
			all = append(all, memberProgram{id: m.ID, report: &u.own})
		case p == nil || p.initial == nil:
			return nil
		default:
			all = append(all, memberProgram{id: m.ID, report: p.initial})
		}
	}
	return all
}
