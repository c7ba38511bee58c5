package replica

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// A part is a component of a replica that handles one topic, such as reads, and has its own state
// (design/server.md#parts). It may read the fields of other parts, but changes them only through their methods. Like the
// replica, it starts no goroutine and reads no clock, and after load it leaves all I/O to jobs, usually to a funcJob. It
// logs through Replica.emitEvent.
//
// To add a part, embed basePart in a new type, write the methods that it needs, and add new(yourType) to listParts.
// Periodic work needs turn and deadline. The methods are never called concurrently.
type part interface {
	// attach gives the part its replica. basePart provides it.
	attach(r *Replica)
	// load prepares the part before the first turn, and may read records. An error keeps the group from opening.
	load(stored *raft.State) error
	// turn does the work that is due. It runs after the Node's actions, so the role, term and commit index are current. A
	// step that must give the Node a request in the same turn belongs in Replica.feedNode instead. Short turns omit
	// that function, but no turn is short once a part's deadline has passed.
	turn(now time.Duration)
	// deadline returns when the part needs a turn even if no input arrives, or raft.Never. The turn method must advance an
	// expired deadline, or the replica runs turns in a busy loop.
	deadline() time.Duration
	// hasOpenWork reports whether the part needs heartbeats, so that the group must not go quiet.
	hasOpenWork() bool
	// addStatus sets the part's fields of a status. It is also called after stop.
	addStatus(st *GroupStatus)
	// releaseMemory frees the part's empty buffers. It runs after each turn of a quiet replica.
	releaseMemory()
	// stop fails the part's pending calls. It is called once, when the replica stops, and turn is not called afterwards.
	stop(why error)
}

// listParts returns the replica's parts, in the order in which the replica calls them.
func (r *Replica) listParts() []part {
	return []part{
		&r.quiet,         // stops the heartbeats of an idle group
		&r.gate,          // keeps a shard from leading until the server has read the catalog
		&r.promise,       // stores the length of the promises for leases
		&r.inflight,      // the proposals that are in the log
		&r.hang,          // reports a state machine that does not return
		&r.trials,        // finds out whether a query hangs only on this server
		&r.changes,       // membership changes
		&r.transfers,     // leadership transfers
		&r.replacement,   // replaces a state that has diverged
		&r.checks,        // must precede execution, which would otherwise run past the index of a state check
		&r.checkLeader,   // must precede execution too
		&r.hashes,        // state hashes and their time budget
		&r.quarantine,    // acts on the findings of the checks
		&r.execution,     // passes committed entries to the state machine
		&r.lag,           // decides whether the next two parts refuse their queries
		&r.reads,         // queries that wait for a read index or its entry
		&r.waiting,       // queries that wait for a change
		&r.commitNotices, // tells followers of commits at once
		&r.space,         // reacts to a full disk
		&r.lastBackup,    // shares the time of the last backup with other members
		&r.oversized,     // entries above the size limit
		&r.inspection,    // the problems and the additional snapshots of a typed layer
		&r.findings,      // stops a replica that differs from a seal
		&r.answers,       // withholds the answers that a seal could undo
		&r.outcomes,      // tells the leader the outcomes of commands
		&r.seals,         // hashes at checks, and asks for the seals that the previous parts await
		&r.panics,        // reports undone commands
		&r.wayBack,       // keeps the data that the previous program needs; follows the parts that it reads
		&r.snapshots,     // follows execution, so that a snapshot includes this turn's entries
		&r.outgoing,      // streams the state to members
		&r.closing,       // follows snapshots, to see whether the snapshot for Close has started
		&r.retention,     // compacts the log
		&r.identity,      // refuses peers with a different history or application
		&r.contradicted,  // stops a replica whose log belongs to another history
		&r.suspension,    // holds back a replica that starts with the record of that
		&r.comparison,    // compares the log with the leader's after a start
		&r.lineage,       // keeps what shows that a store is an old copy
		&r.feed,          // the readers of the feed
		&r.upgrades,      // versions and schemas
		&r.proposals,     // packs proposals into blocks
		&r.admission,     // lets the state machine check commands
		&r.saves,         // writes to the log, and the messages that wait for them
		&r.fetcher,       // downloads a snapshot
		&r.incoming,      // restores the leader's stream
		&r.rollbacks,     // steps of a rollback to a backup
		&r.slowness,      // reports a slow network
		&r.successor,     // finds a faster successor for a slow leader
		&r.witnessRules,  // what a group with a witness must not have
		&r.witness,       // the work of a witness; must be last, because it corrects the status
	}
}

// namedParts holds the parts that other code calls by name.
type namedParts struct {
	quiet         quietMode
	gate          gateCheck
	promise       storedPromise
	inflight      inflightProposals
	hang          hangWatch
	trials        queryTrials
	changes       membershipChanges
	transfers     leadershipTransfers
	replacement   stateReplacement
	checks        stateChecks
	checkLeader   checkLeader
	hashes        stateHashes
	quarantine    quarantine
	execution     execution
	lag           lagWatch
	reads         pendingReads
	waiting       waitingQueries
	commitNotices commitNotices
	space         spaceWatch
	lastBackup    lastBackup
	oversized     oversizedEntries
	inspection    inspection
	findings      sealFindings
	answers       answerHold
	outcomes      outcomeSender
	seals         seals
	panics        panicReports
	wayBack       wayBack
	snapshots     snapshotter
	outgoing      outgoingStreams
	closing       closeSnapshot
	retention     logRetention
	identity      identityCheck
	contradicted  contradictions
	suspension    suspension
	comparison    logComparison
	lineage       lineageKeeper
	feed          feedReaders
	upgrades      upgrades
	proposals     proposalQueue
	admission     admission
	saves         saveQueue
	fetcher       snapshotFetcher
	incoming      incomingStream
	rollbacks     rollbacks
	slowness      slowness
	successor     successorSearch
	witnessRules  witnessRules
	witness       witness
}

// loadParts attaches all parts before it loads the first, because a part may call others while it loads.
func (r *Replica) loadParts(stored *raft.State) error {
	r.parts = append(r.partSpace[:0], r.listParts()...)
	for _, p := range r.parts {
		p.attach(r)
	}
	for _, p := range r.parts {
		if err := p.load(stored); err != nil {
			return err
		}
	}
	return nil
}

func earliestDeadline(parts []part) time.Duration {
	at := raft.Never
	for _, p := range parts {
		at = min(at, p.deadline())
	}
	return at
}

// hasOpenWork reports whether the replica needs heartbeats for a reason that the Node does not know.
func (r *Replica) hasOpenWork() bool {
	for _, p := range r.parts {
		if p.hasOpenWork() {
			return true
		}
	}
	return false
}

// basePart is embedded in every part. It holds the replica, and provides default methods that do nothing.
type basePart struct{ r *Replica }

func (p *basePart) attach(r *Replica) { p.r = r }

func (*basePart) load(*raft.State) error { return nil }

func (*basePart) turn(time.Duration) {}

func (*basePart) deadline() time.Duration { return raft.Never }

func (*basePart) hasOpenWork() bool { return false }

func (*basePart) addStatus(*GroupStatus) {}

func (*basePart) releaseMemory() {}

func (*basePart) stop(error) {}
