package engine

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// check is one rule that every run must satisfy.
type check struct {
	number int
	name   string
	// afterTurn, if not nil, checks a replica after each of its turns. A rule without afterTurn is checked where the
	// relevant event happens; search for the uses of the rule's variable.
	afterTurn func(r *replica, st *replicaState) error
}

// The rules that every simulated run must satisfy. Numbers up to 40 match the list that the tests of package raft use.
// Two rules of that list have no entry here. Rule 8 (a committed entry is never replaced) is part of rule 7. Rule 21 (the
// joint phase ends only after both voter sets have its entry) is part of rules 10 and 19.
var (
	checkElection              = &check{1, "a term has at most one leader", electionSafety}
	checkVoteOnce              = &check{2, "a server votes at most once in a term, even across restarts", nil}
	checkElected               = &check{23, "a leader was elected by a majority of its membership, and each vote came from the store that the membership lists", electedByMajority}
	checkVoteDurable           = &check{3, "term and vote are durable before a message contains them", nil}
	checkAppend                = &check{4, "acknowledged entries are durable, and equal to the leader's", nil}
	checkAppendOnly            = &check{5, "a leader only appends to its log", nil}
	checkMatching              = &check{6, "if two logs have an entry with the same index and term, all entries before it are equal", nil}
	checkCommitted             = &check{7, "a committed entry is never lost or replaced on any server", committedForever}
	checkCompleteness          = &check{9, "a leader has all entries that were committed in earlier terms", leaderCompleteness}
	checkQuorum                = &check{10, "a leader commits an entry of its own term when a majority has saved it", commitOnQuorum}
	checkFollowerCommit        = &check{11, "a follower commits only entries that a message of the leader has verified", followerCommitBounded}
	checkMonotonic             = &check{12, "term, commit, applied, snapshot, first log index and cluster time never decrease", countersMonotonic}
	checkIndexOrder            = &check{13, "first <= snapshot+1, snapshot <= applied <= commit <= last", indexOrder}
	checkTerms                 = &check{14, "terms in the log do not decrease, and are at most the server's term", nil}
	checkSameState             = &check{15, "all servers have the same state after the same entry", nil}
	checkApplyOrder            = &check{16, "each entry is applied once, in order, after it was committed", nil}
	checkSnapshot              = &check{17, "a snapshot has the state at its index, which is committed", nil}
	checkLatestMembership      = &check{18, "a server uses the last membership in its log", usesLatestMembership}
	checkOneChange             = &check{19, "a leader appends a membership only after it has committed an entry of its term and the previous membership", nil}
	checkOverlap               = &check{20, "majorities of two consecutive memberships overlap", nil}
	checkChangeCommitted       = &check{51, "a membership change that was reported as complete was committed", nil}
	checkNonVoterStepsDown     = &check{22, "a leader that is no longer a voter steps down", nonVoterStepsDown}
	checkLease                 = &check{26, "while a leader has a lease, no other server becomes leader", leaseHolds}
	checkTransfer              = &check{52, "the reported result of a leadership transfer is true", nil}
	checkRemovedKeepTerm       = &check{53, "removed servers do not increase the term", nil}
	checkCaughtUp              = &check{54, "a new voter has all entries from before its membership change", nil}
	checkHungDiskStepsDown     = &check{55, "a leader whose disk hangs steps down within three election timeouts", hungLeaderStepsDown}
	checkPriority              = &check{56, "when nothing fails, a server with the highest priority becomes leader", nil}
	checkRemovalKnown          = &check{57, "when nothing fails, removed servers learn that they were removed, and no other server reports itself as removed", nil}
	checkMonotonicReads        = &check{58, "within one process run, a server never answers a read with an older state than it did before", nil}
	checkLinearizable          = &check{24, "histories of clients are linearizable", nil}
	checkFreshRead             = &check{25, "a linearizable read includes all writes that were answered before it began", nil}
	checkAtMostOnce            = &check{27, "a command is executed at most once, and its answer has the result of that execution", nil}
	checkNoPhantoms            = &check{28, "every executed command was sent by a client, and every value that is read was written", nil}
	checkRefusedNotExecuted    = &check{29, "a refused command is never executed", nil}
	checkWritesKept            = &check{30, "in the end, every member has all acknowledged writes", nil}
	checkLeaderElected         = &check{31, "when nothing fails, there is a leader within ten election timeouts", nil}
	checkAvailability          = &check{32, "when nothing fails, new commands are executed", nil}
	checkConverges             = &check{33, "when nothing fails, all members reach the same state", nil}
	checkChangeCompletes       = &check{34, "every membership change is completed or undone", nil}
	checkSnapshotOffers        = &check{35, "a follower is not offered snapshots again and again", nil}
	checkNoNeedlessElection    = &check{36, "while nothing fails, there are no elections", nil}
	checkLeaderStays           = &check{47, "a leader that only one follower cannot reach stays leader, in the same term", nil}
	checkLeaderReplaced        = &check{48, "a leader that receives no messages is replaced", nil}
	checkMessages              = &check{37, "servers send no more messages than entries and heartbeats need", nil}
	checkAnswered              = &check{38, "every call is answered exactly once", waitersReleased}
	checkQueues                = &check{39, "every queue stays within its limit", queuesBounded}
	checkWellFormed            = &check{40, "no server sends messages that are malformed", nil}
	checkStart                 = &check{42, "a server starts with the state that its store contains", nil}
	checkStopHasCause          = &check{43, "a replica stops only after a disk failure, and reports it", nil}
	checkDurable               = &check{44, "after a crash, a store has every completed save, and no partial update", nil}
	checkStoppedSendsNothing   = &check{45, "a replica that has stopped sends nothing", nil}
	checkCompact               = &check{46, "the log keeps all entries after the older of two snapshots, unless a budget needs the space and other servers have the state", nil}
	checkLostLogAbstains       = &check{50, "a server whose store has lost log entries does not vote or acknowledge entries", nil}
	checkSyncMarker            = &check{60, "a server detects that acknowledged saves are missing at the end of its log", nil}
	checkLostLog               = &check{59, "a server reports lost log entries only if a fault has removed some", nil}
	checkLearners              = &check{61, "learners receive only committed entries", nil}
	checkRestoredBeforeElected = &check{62, "a server is elected only after it has restored its state machine", nil}
	checkLeaderExecutes        = &check{63, "when nothing else fails, leadership goes to a server that can execute commands, if there is one", nil}
	checkNoElectionLoop        = &check{64, "an entry that hangs on every server does not cause elections again and again", nil}
	checkLeaderDespiteLag      = &check{65, "there is a leader even if no server has executed all committed entries", nil}
	checkDiskFullRefusal       = &check{66, "new commands are refused while no majority of the disks has free space, and only then", nil}
	checkFullDisksServeReads   = &check{67, "full disks prevent neither elections nor reads", nil}
	checkLeaderHasSpace        = &check{68, "leadership goes to a server with free disk space, if there is one", nil}
	checkResumesWithSpace      = &check{69, "commands are accepted again when there is free disk space", nil}
	checkRepaired              = &check{70, "when nothing fails, a server that replaces its damaged store becomes a member again without displacing any other store", nil}
	checkMajorityLossStops     = &check{49, "a group that has lost the data of a majority stops, and reports why", nil}
	checkRollback              = &check{80, "a rollback replaces the state and closes the sessions once, at the entry that finishes a tried upload", nil}
	checkTrial                 = &check{81, "the state of a trial restore is never read, changed or stored", nil}
	checkRollbackEnds          = &check{82, "when nothing fails, a rollback succeeds, and every upload is closed", nil}
	checkRules                 = &check{83, "every server executes each entry under the version and the schema of the log, and only if its program has that version", nil}
	checkActivation            = &check{84, "a version or a schema item is activated only after every member has reported it", nil}
	checkHold                  = &check{85, "a hold stops activations and rises, and only the operator ends it", nil}
	checkActivates             = &check{86, "when nothing fails, a new group finalizes, and a group activates what all its members have", nil}
	checkAdmission             = &check{87, "a command is executed only if the leader has admitted it under the rules of its entry", nil}
	checkUnfitVoter            = &check{88, "a server whose program lacks the active version does not become a voter", unfitVoter}
	checkRival                 = &check{89, "the messages of another history or application have no effect", ignoresRival}
	checkNoFalseReport         = &check{90, "a state check reports only real differences, and quarantines only a server that differs from a majority", nil}
	checkDifferenceFound       = &check{91, "when nothing fails, every member reports a difference, with the server and a range that contains its entry", nil}
	checkQuarantined           = &check{92, "a quarantined server serves nothing, even after a restart, but votes; replacing its state ends the quarantine", nil}
	checkWakeUp                = &check{93, "a server holds a waiting query only while its state has no answer, and its caller is there", nil}
	checkWaiterForward         = &check{94, "a waiting query is never answered from an older state than it has read", nil}
	checkWaiterLeaves          = &check{95, "a server that cannot follow its group gives waiting queries back, and clients get their answers elsewhere", nil}
	checkFeed                  = &check{96, "every server's feed equals the commands and rollbacks that the state machines have executed", nil}
	checkFeedCoverage          = &check{97, "a feed reaches back as far as the log, even after a power cut, unless the disk has failed or a release has used it", nil}
	checkProposalIndex         = &check{98, "a command is answered with the index of its execution, or with none if its group was not finalized", nil}

	checkSynced        = &check{100, "a log is compacted, and its last snapshot removed, only behind a state that the machine has made durable", nil}
	checkOnDemand      = &check{101, "a machine with snapshots on demand is not copied unless somebody needs a snapshot", nil}
	checkFilesRemoved  = &check{102, "snapshots on demand are removed when nobody needs them", nil}
	checkStateRegained = &check{103, "a machine that has lost its storage serves nothing, and regains its state if one voter has it", nil}

	checkLogBudget   = &check{120, "when nothing fails, the logs of a server with several groups fit one budget", nil}
	checkSnapshotDue = &check{121, "when nothing fails, the entries after a snapshot stay within their limit, also across restarts", nil}

	checkRise  = &check{163, "a level rises by itself only by one, in an entry of its own, and when all members are ready and agree", nil}
	checkRises = &check{164, "when nothing fails, a group that is not held reaches the highest level that all its members have", nil}

	checkWitnessIdle     = &check{140, "a witness executes nothing, appends no request, and takes no transfer", witnessExecutesNothing}
	checkWitnessPassesOn = &check{141, "writes that only witnesses still have reach the remaining server", nil}
	checkWitnessCompacts = &check{142, "a witness keeps the file of its snapshot, and when nothing fails, a short log of one version after it", nil}
)

// allChecks lists all rules.
var allChecks = []*check{
	checkElection, checkElected, checkVoteOnce, checkVoteDurable, checkAppend, checkAppendOnly, checkMatching, checkCommitted, checkCompleteness,
	checkQuorum, checkFollowerCommit, checkMonotonic, checkIndexOrder, checkTerms, checkSameState, checkApplyOrder, checkSnapshot,
	checkLatestMembership, checkOneChange, checkOverlap, checkNonVoterStepsDown, checkLease, checkChangeCommitted, checkTransfer, checkRemovedKeepTerm,
	checkCaughtUp, checkHungDiskStepsDown, checkPriority, checkRemovalKnown, checkMonotonicReads, checkLinearizable,
	checkFreshRead, checkAtMostOnce, checkNoPhantoms, checkRefusedNotExecuted, checkWritesKept, checkLeaderElected, checkAvailability, checkConverges, checkChangeCompletes,
	checkSnapshotOffers, checkNoNeedlessElection, checkLeaderStays, checkLeaderReplaced, checkMessages, checkAnswered, checkQueues, checkWellFormed, checkStart, checkStopHasCause, checkDurable, checkStoppedSendsNothing, checkCompact,
	checkMajorityLossStops, checkLostLogAbstains, checkLostLog, checkSyncMarker, checkLearners, checkRestoredBeforeElected, checkLeaderExecutes, checkNoElectionLoop, checkLeaderDespiteLag,
	checkDiskFullRefusal, checkFullDisksServeReads, checkLeaderHasSpace, checkResumesWithSpace, checkRepaired,
	checkRollback, checkTrial, checkRollbackEnds,
	checkTimerFires,
	checkRules, checkActivation, checkHold, checkActivates, checkAdmission, checkUnfitVoter, checkRival,
	checkNoFalseReport, checkDifferenceFound, checkQuarantined,
	checkFeed, checkFeedCoverage, checkProposalIndex,
	checkSynced, checkOnDemand, checkFilesRemoved, checkStateRegained,
	checkLogBudget, checkSnapshotDue,
	checkFollowerWakes, checkLeaderWakes, checkGoesQuiet, checkQuietTime, checkQuietStays, checkQuietStatus, checkQuietDisk, checkSlotsRotate,
	checkStallReported, checkSickGivesWay, checkSickStaysOut,
	checkWakeUp, checkWaiterForward, checkWaiterLeaves,
	checkSlowElects, checkSlowKeeps, checkSlowServes, checkSlowCatchUp, checkSlowTransfer, checkEconomy,
	checkWitnessIdle, checkWitnessPassesOn, checkWitnessCompacts,
	checkRise, checkRises,
}

// turnChecks lists the rules that are checked after every turn of a replica.
var turnChecks = func() (list []*check) {
	for _, c := range allChecks {
		if c.afterTurn != nil {
			list = append(list, c)
		}
	}
	return list
}()

// EachCheck calls f with every rule that is checked in a run.
func EachCheck(f func(number int, name string)) {
	for _, c := range allChecks {
		f(c.number, c.name)
	}
}

func electionSafety(r *replica, st *replicaState) error {
	if st.role != raft.RoleLeader {
		return nil
	}
	if other, ok := r.oracle.leaders[st.term]; ok && other != r.host.number {
		return fmt.Errorf("two leaders in term %d: server %v was already leader", st.term, r.host.world.hosts[other-1])
	}
	r.oracle.leaders[st.term] = r.host.number
	r.oracle.termMax = max(r.oracle.termMax, st.term)
	return nil
}

// electedByMajority checks that a new leader has received votes from a majority, each from the store that the
// membership lists. The leader's own vote counts only if it is on the leader's disk.
func electedByMajority(r *replica, st *replicaState) error {
	if st.role != raft.RoleLeader || r.seen.role == raft.RoleLeader && r.seen.term == st.term {
		return nil
	}
	who := storeRef{r.host.id, r.host.identity.Store}
	voted := func(v raft.Member) bool {
		if r.host.isMember(v) {
			hard := &r.log.durable.hard
			return hard.Term == st.term && hard.Vote == who.id && hard.VoteStore == who.store
		}
		return r.oracle.votesCast[castVote{voterTerm{v.Store, st.term}, who}]
	}
	if in := r.log.requested.membership(); !hasQuorum(in, voted) {
		return fmt.Errorf("the server is leader of term %d without votes from a majority of %s", st.term, describeMembership(in))
	}
	return nil
}

func committedForever(r *replica, st *replicaState) error {
	o := r.oracle
	for i := r.seen.commit + 1; i <= st.commit; i++ {
		term, chain, ok := r.log.requested.entryAt(i)
		switch {
		case !ok: // A snapshot covers this index, and the snapshot's chain hash is checked instead.
			continue
		case i < raft.Index(len(o.committedChains)) && o.committedChains[i] != 0:
			if o.committedChains[i] != chain {
				return fmt.Errorf("the server's committed log up to index %d differs from the entries that were already committed", i)
			}
			continue
		}
		o.recordCommit(i, term, chain)
	}
	o.recordCommittedMemberships(r, st.commit)
	if st.role == raft.RoleLeader {
		o.commitByTerm[st.term] = st.commit
	}
	return nil
}

func leaderCompleteness(r *replica, st *replicaState) error {
	if st.role != raft.RoleLeader || r.seen.role == raft.RoleLeader && r.seen.term == st.term {
		return nil
	}
	for term, index := range r.oracle.commitByTerm {
		if term < st.term && index > 0 && !r.log.requested.holds(index, r.oracle.committedChains[index]) {
			return fmt.Errorf("the server is leader of term %d, but lacks entry %d, which was committed in term %d", st.term, index, term)
		}
	}
	return nil
}

func commitOnQuorum(r *replica, st *replicaState) error {
	if st.role != raft.RoleLeader || r.seen.role != raft.RoleLeader || st.commit == r.seen.commit {
		return nil
	}
	term, chain, ok := r.log.requested.entryAt(st.commit)
	if !ok || term != st.term {
		return fmt.Errorf("the server is leader of term %d, but commits entry %d of term %d by counting replicas", st.term, st.commit, term)
	}
	if !r.isOnMajority(st.commit, chain) {
		return fmt.Errorf("entry %d is committed, but is not on the disks of a majority of %s", st.commit, describeMembership(r.log.requested.membership()))
	}
	return nil
}

// isOnMajority reports whether an entry is on the disks of a majority. Either the replica's current or its previous
// membership may be used, because a replica can commit an entry and switch memberships in the same turn.
func (r *replica) isOnMajority(i raft.Index, chain uint64) bool {
	holds := func(v raft.Member) bool {
		h := r.host.world.hostOf(v)
		if h == nil {
			return false
		}
		m := r.oracle.logs[h.number-1]
		return m.durable.holds(i, chain) || m.beforeLoss != nil && m.beforeLoss.holds(i, chain)
	}
	return hasQuorum(r.log.requested.membership(), holds) || hasQuorum(r.seen.membership, holds)
}

// followerCommitBounded checks that a follower commits only entries that a message from the leader has verified. A
// replica that was leader at the start of the turn may also have committed entries as leader before it stepped down.
func followerCommitBounded(r *replica, st *replicaState) error {
	led := r.seen.role == raft.RoleLeader
	if led && st.role == raft.RoleLeader || st.commit <= max(r.seen.commit, r.seen.verifiedIndex, r.machineStoreIndex) || r.hasCommitNotice(st.commit) {
		return nil
	}
	if term, chain, ok := r.log.requested.entryAt(st.commit); led && ok && term == r.seen.term && r.isOnMajority(st.commit, chain) {
		return nil
	}
	return fmt.Errorf("the commit index went from %d to %d, but the messages received confirm the log only up to entry %d", r.seen.commit, st.commit, r.seen.verifiedIndex)
}

func countersMonotonic(r *replica, st *replicaState) error {
	s, timeMin := &r.seen, r.seen.time
	if s.term != st.term || s.lastTerm != st.lastTerm {
		timeMin = 0 // The server may have taken over the time of another leader.
	}
	for _, x := range [...]struct {
		name     string
		was, now uint64
	}{
		{"term", uint64(s.term), uint64(st.term)},
		{"commit", uint64(s.commit), uint64(st.commit)},
		{"applied", uint64(s.applied), uint64(st.applied)},
		{"snapshot", uint64(s.snapshot), uint64(st.snapshot)},
		{"first log index", uint64(s.first), uint64(st.first)},
		{"cluster time", uint64(timeMin), uint64(st.time)},
	} {
		if x.now < x.was {
			return fmt.Errorf("%s decreased from %d to %d", x.name, x.was, x.now)
		}
	}
	return nil
}

func indexOrder(_ *replica, st *replicaState) error {
	if st.first > st.snapshot+1 || st.snapshot > st.applied || st.applied > st.commit || st.commit >= st.next {
		return fmt.Errorf("indexes are out of order: first %d, snapshot %d, applied %d, commit %d, next %d", st.first, st.snapshot, st.applied, st.commit, st.next)
	}
	return nil
}

// sizeEstimateSlack is the permitted error, in bytes, of the raft package's estimate for a range of entries.
const sizeEstimateSlack = 8 << 10

// assumedReadBytes is the size that a replica assumes for a read of old entries, whose real size it does not know. Such
// a read starts only if nothing else is in flight or if this much capacity is free.
const assumedReadBytes = 1 << 20

// readOverrun returns the number of bytes by which reads of old entries may exceed a limit. A group with nothing in
// flight may always start one read, even without free capacity, so each group can add assumedReadBytes.
func readOverrun(groups int, is int64, atMost int) int {
	switch {
	case is < assumedReadBytes:
		return 0
	case atMost >= assumedReadBytes: // The first read fitted within the limit.
		groups--
	}
	return groups * assumedReadBytes
}

func queuesBounded(r *replica, st *replicaState) error {
	p := r.host.world.plan
	// Allow two blocks above each limit. An empty queue accepts a block of any size, and one more block can be admitted by
	// a size check that ran before the first block arrived.
	slack := 2 * p.BlockBytesMax
	var uncommitted, unapplied, tails int64
	for _, other := range r.host.replicas {
		l := &other.seen.replicaState
		if other == r {
			l = st
		}
		uncommitted, unapplied, tails = uncommitted+l.uncommitted, unapplied+l.unapplied, tails+l.tail
	}
	all := len(r.host.replicas) * slack
	// The log tail also holds unsaved entries: a leader's uncommitted proposals, and the entries that a follower has
	// received and not yet acknowledged.
	unsaved := len(r.host.replicas) * (p.UncommittedBytesMax + p.InflightBytesMax)
	for _, q := range [...]struct {
		name    string
		is      int64
		atMost  int
		besides int
	}{
		{"are uncommitted", st.uncommitted, p.UncommittedBytesMax, slack},
		{"are uncommitted on the whole server", uncommitted, p.UncommittedBytesMax * p.ServerBytesFactor, all},
		{"are unapplied", st.unapplied, p.UnappliedBytesMax, slack + readOverrun(1, st.unapplied, p.UnappliedBytesMax)},
		{"are unapplied on the whole server", unapplied, p.UnappliedBytesMax * p.ServerBytesFactor, all + readOverrun(len(r.host.replicas), unapplied, p.UnappliedBytesMax*p.ServerBytesFactor)},
		{"are in flight to a follower", st.inflight, p.InflightBytesMax, slack + sizeEstimateSlack},
		{"are cached in the log tails of all groups", tails, p.TailBytesMax, all + unsaved},
	} {
		if q.is > int64(q.atMost+q.besides) {
			return fmt.Errorf("%d bytes %s, which exceeds the limit of %d", q.is, q.name, q.atMost)
		}
	}
	return nil
}

// waitersReleased checks that a replica that is not leader has no callers waiting for uncommitted entries, because
// those entries may never commit. Callers whose entries are covered by an installed snapshot may keep waiting until the
// state machine has finished its current work, and those of executed entries until another build has confirmed their answers.
func waitersReleased(r *replica, st *replicaState) error {
	committed := int(st.commit - st.applied)
	if at := raft.Index(r.machine.index); st.snapshot > at {
		committed = int(st.commit - at)
	}
	if st.role != raft.RoleLeader && r.pendingWrites > committed+r.core.WithheldAnswers() {
		return fmt.Errorf("the server is not leader, but %d callers are still waiting for log entries, while only "+
			"%d entries are committed and not yet applied", r.pendingWrites, committed)
	}
	return nil
}
