package replica

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/links"
	"github.com/oarlock/oarlock/internal/replica/profiles"
	"github.com/oarlock/oarlock/internal/replica/tail"
	"github.com/oarlock/oarlock/internal/watch"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Shared is the state that all replicas of one server share.
type Shared struct {
	options       Config
	identity      persistentlog.Identity
	TailBudget    tail.Budget
	logBudget     logBudget
	Space         *DiskSpace // nil if the log does not report its free space
	bounds        queueLimits
	Problems      ProblemSet
	Notes         ProblemSet   // the state machines' part of Status.Notes
	restores      atomic.Int32 // how many replicas are restoring a snapshot
	links         *links.Table // nil if the replicas never go quiet
	latency       stageLatencies
	waiters       apply.WaiterLimit
	histories     watch.Budget
	levelLimit    levelLimit
	obstacles     groupObstacles
	hasList       atomic.Bool // the server was started from a list of members
	held          heldGroups
	drops         backupDrops
	gate          catalogGate
	Profiles      profiles.Exchange // empty unless a Server has started it
	UsedIDs       UsedIDs
	shardHost     atomic.Pointer[ShardHost]
	rejection     atomic.Pointer[rejection]
	hasCatalog    atomic.Bool   // group ids from wire.CatalogGroup upwards are reserved for the catalog and shards
	archived      atomic.Bool   // some replica has had a report from an archiver
	storedCatalog atomic.Bool   // the log contained group wire.CatalogGroup when the server started
	commands      atomic.Uint64 // the number of commands executed by all groups
	hashWeight    atomic.Int64  // divides the time for state hashes among the groups; see stateHashes.charge
	savedAt       atomic.Int64  // when the log has last completed a write
	lineageWrites lineageWrites
	panicLog      panicLog
	// prepareReplay is passed on as apply.Stored.PrepareReplay. Only Open sets it, so that state machines in simulators get
	// no unexpected Snapshot call.
	prepareReplay bool
	streams       bool // see UseStreams

	clock         Clock                 // nil if the replicas run without a Server
	hasCallerLeft func(Completion) bool // likewise
	logger        *slog.Logger          // never blocks; may be nil
	loggedTerms   atomic.Bool           // a comparison by terms was logged, which happens once for all groups
	// mayDropNotices is set for a program's own transport until it delivers a notice. It may know only Raft's messages.
	mayDropNotices atomic.Bool
}

// NewShared creates the state that all replicas of one server share.
func NewShared(o Config) (*Shared, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	o = o.WithDefaults()
	identity, err := o.Log.Identity()
	if err != nil {
		return nil, fmt.Errorf("server: %w", err)
	}
	s := &Shared{options: o, identity: identity, Space: newDiskSpace(&o)}
	s.TailBudget.Max = int64(o.TailBytesMax)
	s.waiters.Max = int64(o.WaitersMax)
	s.histories.BytesMax = o.TableHistoryBytes
	s.bounds.inbox.Max = int64(o.InboxServerBytesMax)
	s.bounds.uncommitted.Max = int64(o.UncommittedServerBytesMax)
	s.bounds.unapplied.Max = int64(o.UnappliedServerBytesMax)
	return s, nil
}

// Clock is the monotonic time of a Server. A turn never reads it. Only the inbox and the jobs of queries do.
type Clock interface{ Now() time.Duration }

// Attach connects the replicas to a Server. It must precede the first replica. The simulators do not call it.
//
// logger must never block, and may be nil. storesDefault is true if the log has the default group. firstUnopened
// returns a stored group that is not open, or 0. hasCallerLeft reports whether nobody can receive the outcome of a
// proposal.
func (s *Shared) Attach(c Clock, logger *slog.Logger, storesDefault bool, firstUnopened func() raft.GroupID, hasCallerLeft func(Completion) bool) {
	s.clock, s.logger, s.hasCallerLeft = c, logger, hasCallerLeft
	s.prepareReplay = true
	_, builtIn := s.options.Transport.(transport.InboundTracker)
	s.mayDropNotices.Store(!builtIn)
	s.obstacles.unopened = firstUnopened
	s.levelLimit.applies.Store(storesDefault)
	s.Problems.ended = s.LogResolved
}

// NoteSave records a completed write of the log.
func (s *Shared) NoteSave(began, took time.Duration) {
	s.latency.disk.add(took)
	s.savedAt.Store(int64(began + took))
}

// NoteNotice records that the transport has delivered a notice.
func (s *Shared) NoteNotice() { s.mayDropNotices.Store(false) }

// SetHasList records whether the server was started from a list of members.
func (s *Shared) SetHasList(has bool) { s.hasList.Store(has) }

// CommandCount returns the number of commands that all groups have executed.
func (s *Shared) CommandCount() uint64 { return s.commands.Load() }

// HasSeveralGroups reports whether the server has more than one replica.
func (s *Shared) HasSeveralGroups() bool { return s.logBudget.several.Load() }

// ForgetClosed removes the problems, notes and obstacles of a group that was closed.
func (s *Shared) ForgetClosed(id raft.GroupID) {
	s.Problems.clearGroup(id)
	s.Notes.clearGroup(id)
	s.obstacles.set(id, obstacleNone)
}

// Identity returns the cluster, server and store ids.
func (s *Shared) Identity() persistentlog.Identity { return s.identity }

// Replica is one server's copy of a Raft group. It starts no goroutines, reads no clock and performs no I/O. To drive
// it, call Turn with the pending inputs and perform the returned work. The same inputs always produce the same work.
type Replica struct {
	shared       *Shared
	group        GroupOptions
	bounds       queueLimits
	node         *raft.Node
	tail         tail.Tail
	applier      *apply.Applier
	bootstrap    *raft.Birth
	stopErr      error // why the replica has stopped; nil while it runs
	stopReported bool  // all pending calls have been failed after the stop

	// ctx is cancelled when the replica stops. Long jobs watch it, so that Close does not have to wait for them.
	ctx        context.Context
	cancelJobs context.CancelCauseFunc

	started bool
	now     time.Duration // the time of the current turn
	// raisedTimeout is the result of timeoutMax at the end of the last turn, for other goroutines.
	raisedTimeout atomic.Int64

	role        raft.Role
	term        raft.Term
	leader      raft.ServerID
	commit      raft.Index
	membership  raft.Membership
	committed   atomic.Pointer[raft.MembershipAt] // the newest committed membership
	memberships []raft.MembershipAt               // the newest committed membership, and all later ones in the log

	// These fields track the state machine's progress.
	restored       bool              // the initial restore has finished
	restoring      raft.SnapshotMeta // an installed snapshot that has not been restored yet
	installedIndex raft.Index        // the newest fetched snapshot that replaced the log
	restoreErr     error             // why the state cannot be restored from local storage
	nextToApply    raft.Index        // the first entry that has not been passed to the apply queue
	applied        raft.Index        // the last entry of the last finished apply job

	answering func(begins bool) // Options.Answering for this group, or nil
	batching  batchStats
	anchors   anchorState

	parts     []part   // see listParts
	partSpace [49]part // the backing array of parts; inline for cache locality
	short     shortTurns
	namedParts

	redirects        int                            // the number of calls to nextRedirectTarget
	removalReported  bool                           // EventRemoved has been emitted
	reportedRefusals map[raft.ServerID]raft.Refusal // the last refusal of each peer that was emitted as an event

	work Work
}

// Work lists the actions that the caller of Replica.Turn must perform. It is valid until the next call to Turn.
type Work struct {
	// Sends are messages to send now. You may copy them.
	Sends []raft.Message
	// Jobs are the jobs to run. Append each job, in order, to the queue that its Lane method returns.
	Jobs []Job
	// Deadline is the time at which to call Turn again if no input arrives earlier.
	Deadline time.Duration
	// Members lists the servers to connect to. It is set only if the membership has changed.
	Members []raft.Member
	// Events are the events that occurred during this call to Turn.
	Events []Event
	// Fenced is the error that stopped the replica during this call to Turn, or nil. If StoreFailed is true, the
	// server's storage has failed, and the caller must stop all other replicas that use it.
	Fenced      error
	StoreFailed bool
}

func (w *Work) reset() {
	clear(w.Sends)
	clear(w.Jobs)
	clear(w.Events)
	*w = Work{Sends: w.Sends[:0], Jobs: w.Jobs[:0], Events: w.Events[:0]}
}

// New loads a group from the log. The now argument must come from the same clock as the times passed to Turn.
// The first call to Turn returns a job that restores the state machine.
func New(s *Shared, g GroupOptions, now time.Duration) (*Replica, error) {
	o := &s.options
	if err := g.Validate(o.Witness); err != nil {
		return nil, err
	}
	g = g.WithDefaults()
	if o.Witness {
		g.StateMachine = nil
	}
	identity, err := s.loadIdentity(&g, now)
	if err != nil {
		return nil, fmt.Errorf("server: group %d: %w", g.ID, err)
	}
	loaded, err := o.Log.Load(g.ID)
	if err != nil {
		return nil, fmt.Errorf("server: load group %d: %w", g.ID, err)
	}
	state, err := nodeState(loaded)
	if err != nil {
		return nil, fmt.Errorf("server: load group %d: %w", g.ID, err)
	}
	node, err := raft.NewNode(raft.Config{
		Group: g.ID, ID: s.identity.Server, Store: s.identity.Store, Founders: g.Founders, Limits: apply.LimitsOfNewGroup(g.Limits),
		ElectionTimeoutMin: g.ElectionTimeoutMin, ElectionTimeoutMax: g.ElectionTimeoutMax,
		HeartbeatInterval: g.HeartbeatInterval, MessageBytesMax: o.BlockBytesMax, InflightBytesMax: o.InflightBytesMax,
		InflightMessagesMax: o.InflightMessagesMax, UncommittedBytesMax: o.UncommittedBytesMax, Seed: o.Seed,
		Run: raft.RunID(o.RunID ^ o.Seed ^ uint64(now)*0x9e3779b97f4a7c15), Priority: g.Priority, ClockDriftPPM: g.ClockDriftPPM, JoinTimeout: g.JoinTimeout,
		SnapshotsOnDemand: apply.Syncs(g.StateMachine) || state.Snapshot.IsSyncPoint(), Witness: o.Witness,
	}, state, now)
	if err != nil {
		return nil, fmt.Errorf("server: group %d: %w", g.ID, err)
	}
	r := &Replica{shared: s, group: g, node: node, now: now, namedParts: namedParts{identity: identity, witness: witness{on: o.Witness}}}
	r.ctx, r.cancelJobs = context.WithCancelCause(context.Background())
	r.applier = apply.New(r.ctx, apply.Config{
		Group: g.ID, Machine: g.StateMachine, Log: o.Log, Snapshots: o.Snapshots, Store: s.identity.Store, Waiters: &s.waiters,
		Histories: &s.histories, Commands: &s.commands, Loaded: g.Loaded, StoredEnd: state.Next,
	})
	if o.Answering != nil {
		r.answering = func(begins bool) { o.Answering(g.ID, begins) }
	}
	r.bounds.inbox.Max = int64(o.InboxBytesMax)
	r.bounds.uncommitted.Max = int64(o.UncommittedBytesMax)
	r.bounds.unapplied.Max = int64(o.UnappliedBytesMax)
	r.tail = tail.Tail{Next: state.Next, Chain: loaded.Chain, SavedEnd: state.Next, Budget: &s.TailBudget}
	if !state.Birth.IsZero() {
		r.bootstrap = &state.Birth
	}
	r.term, r.commit = state.Hard.Term, max(state.Commit, state.Snapshot.Index)
	r.membership = node.Status().Membership
	if err := r.loadParts(&state); err != nil {
		r.cancelJobs(err)
		return nil, err
	}
	r.retention.joinBudgets()
	r.updateMemberships(true)
	if o.Witness {
		r.witness.start()
	} else {
		r.startInitialRestore(state)
	}
	r.suspension.holdJobs()
	r.work.Members = r.peerAddresses()
	return r, nil
}

// startInitialRestore queues the job that brings the state machine to the newest stored state.
func (r *Replica) startInitialRestore(state raft.State) {
	r.node.Restoring()
	r.addJob(&RestoreJob{
		running: &r.shared.restores,
		applier: r.applier, atStartup: true, jump: r.newJumpWork(state),
		stored: apply.Stored{
			Bootstrap: r.bootstrap, Snapshot: state.Snapshot, First: state.First, Next: state.Next, PrepareReplay: r.shared.prepareReplay,
			Installing: r.incoming.takeInterrupted(),
		},
	})
}

// nodeState converts the state that a log has loaded into the Node's initial state. It decodes the membership entries.
func nodeState(l persistentlog.State) (raft.State, error) {
	s := raft.State{
		Birth: l.Birth, Hard: l.Hard, Commit: l.Commit, First: l.First, Next: l.Next, Trail: l.Trail, Snapshot: l.Snapshot,
		Time: l.Time,
	}
	for _, b := range l.Memberships {
		for body := range b.Entries() {
			m, err := wire.DecodeMembership(body)
			if err != nil {
				return s, fmt.Errorf("%w: membership entry %d: %w", persistentlog.ErrDamaged, b.First(), err)
			}
			s.Memberships = append(s.Memberships, raft.MembershipAt{Index: b.First(), Membership: m})
		}
	}
	return s, nil
}

// peerAddresses returns the servers to connect to: the current members, or the initial members before bootstrap. A
// server appears once for each of its candidateAddresses.
func (r *Replica) peerAddresses() []raft.Member {
	members := r.membership.Members()
	for _, at := range r.memberships { // a moving server keeps both addresses until the change is committed
		for _, m := range at.Membership.Members() {
			if moved, is := r.membership.Find(m.ID, m.Store); is && moved.Address != m.Address && !slices.Contains(members, m) {
				members = append(members, m)
			}
		}
	}
	if len(members) == 0 {
		return r.group.Founders
	}
	var usable []raft.Member
	for _, m := range members {
		for _, place := range r.candidateAddresses(m) {
			if !slices.Contains(usable, place) {
				usable = append(usable, place)
			}
		}
	}
	return usable
}

// Group returns the id of the group.
func (r *Replica) Group() raft.GroupID { return r.group.ID }

// hasState reports whether the state machine is restored, and no snapshot is about to replace its state.
func (r *Replica) hasState() bool { return r.restored && r.restoring.IsZero() && r.incoming.job == nil }

func (r *Replica) isSelf(m raft.Member) bool {
	return m.ID == r.shared.identity.Server && m.Store == r.shared.identity.Store
}

// isOnlyVoter reports whether this server is the only voter.
func (r *Replica) isOnlyVoter() bool {
	voters := r.membership.Voters
	if len(voters) != 1 || r.membership.Joint() { // In a joint membership, the outgoing voters count too.
		return false
	}
	// The same id with another store is another voter.
	return voters[0].ID == r.shared.identity.Server && voters[0].Store == r.shared.identity.Store
}

// timeoutMin and timeoutMax return the bounds of the election timeout in force. Use them for whatever waits for other
// servers or for a disk, and the group's options for whatever waits for the state machine.
func (r *Replica) timeoutMin() time.Duration {
	minimum, _ := r.node.ElectionTimeouts()
	return minimum
}

func (r *Replica) timeoutMax() time.Duration {
	_, maximum := r.node.ElectionTimeouts()
	return maximum
}

// memberTimeout is how long entries and snapshots are retained for a member that does not respond.
func (r *Replica) memberTimeout() time.Duration { return 10 * r.timeoutMax() }

// Deadline returns the time at which to call Turn again if no input arrives earlier.
func (r *Replica) Deadline() time.Duration {
	if r.stopErr != nil {
		return raft.Never
	}
	if r.suspension.isActive() {
		return r.suspension.deadline()
	}
	return min(r.node.Deadline(), earliestDeadline(r.parts), r.short.deadline())
}

// Err returns the error that stopped the replica, or nil if the replica is running.
func (r *Replica) Err() error { return r.stopErr }
