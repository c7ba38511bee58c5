package engine

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// host is one simulated server. It has a clock, a store that outlives its processes and, while it is up, one replica
// per group. It takes the place of server.Server and does the work of that type's goroutines.
type host struct {
	world       *world
	id          raft.ServerID
	number      int // position among the hosts, from 1; equal to id for initial members
	identity    persistentlog.Identity
	formatCount int // number of times that the store was formatted

	store     *store
	feedModel feedRecordModel

	program      *program // the application program that the server runs from its next start
	programByRun map[raft.RunID]*program

	witness             bool  // the server runs no application
	joinsLater          bool  // the server is not an initial member, and learns its membership from a leader
	startScheduled      bool  // the server has been started, or its start is scheduled
	retired             bool  // the operator considers the server lost
	installedAsNonVoter bool  // the server has installed a snapshot while it was not a voter
	replacement         *host // the host that has replaced this one, or is about to

	up              bool
	incarnation     int // number of process starts
	changesLeasesAt int // an incarnation that starts with other settings of leases
	run             raft.RunID
	pausedUntil     time.Duration
	crashCountdown  int  // sends and writes left until the server crashes; 0: no crash is scheduled
	killOnly        bool // the scheduled crash kills the process without a power cut
	downtime        time.Duration
	restartPending  bool // a replica has stopped, and the process is waiting for its restart

	damage             error      // the error with which the store was found permanently damaged
	logCorrupted       bool       // a bit of the log was flipped, which the server will detect eventually
	lostState          bool       // the storage of its state machines was deleted, or replaced by an old copy
	snapshotCorrupted  bool       // a bit of a snapshot was flipped, so the server may need the leader's snapshot
	damageExpected     bool       // an injected fault would explain a damaged store
	losesWrites        bool       // the store has lost durable writes, or is about to
	segmentsRolledBack bool       // the log was rolled back to an older copy, but its sync marker was not
	logsBeforeFault    []logImage // the logs before the disk began to lose writes; nil if it has not
	countsAsDamaged    bool       // the store counts against the limit on damaged stores
	expectedDiskError  error      // the injected disk error that may stop this server's replicas

	diskSlowdown, applySlowdown  float64
	diskHungUntil, saveHungUntil time.Duration
	applyHungUntil               time.Duration // the state machines execute nothing before this time
	truncationHang               time.Duration // the time for which the next save that truncates a log hangs
	// startError makes the n-th disk call of the next start fail: a read if n is odd, and otherwise a write.
	startError     int
	startErrorOnce bool // only one call of that start fails

	shared     *core.Shared
	replicas   []*replica // replicas[0] belongs to group 1
	writer     logWriter
	sendsBeats bool // tickLinks runs, in place of the goroutine that sends a real server's beats
	conns      []*conn
	localCalls []*op // calls made from within the server's process

	syncTime time.Duration   // the time that a slow environment adds to each sync
	links    map[*host]*link // the links to other hosts in a slow environment
	economy  economy

	clockBase, clockSince time.Duration
	clockRate             float64
}

// addHost adds a server with an empty store.
func (w *world) addHost(id raft.ServerID) *host {
	h := &host{world: w, id: id, number: len(w.hosts) + 1, clockRate: 1, programByRun: map[raft.RunID]*program{}}
	h.program, h.witness = w.plan.upgrade.initialProgram(h.number), h.beganAsWitness()
	h.syncTime, h.links = w.plan.syncTimeOf(h.number), map[*host]*link{}
	w.hosts = append(w.hosts, h)
	for _, o := range w.oracle.groups {
		o.logs = append(o.logs, &logModel{requested: newImage(), durable: newImage()})
	}
	h.format()
	return h
}

// String returns the server's id, followed by the host number if the two differ.
func (h *host) String() string {
	if h.number == int(h.id) {
		return fmt.Sprint(h.id)
	}
	return fmt.Sprintf("%d (host %d)", h.id, h.number)
}

// format gives the server a new, empty store.
func (h *host) format() {
	h.formatCount++
	h.identity = persistentlog.Identity{
		Cluster: raft.ClusterID{0xc1}, Server: h.id, Store: storeOf(h.number, h.formatCount),
	}
	h.store = h.world.formatStore(h.identity)
	h.world.oracle.recordFormat(h)
}

// localTime returns the time on this server's clock.
func (h *host) localTime() time.Duration {
	return h.clockBase + time.Duration(float64(h.world.now-h.clockSince)*h.clockRate)
}

func (h *host) setClockRate(rate float64) {
	h.clockBase, h.clockSince, h.clockRate = h.localTime(), h.world.now, rate
}

// timeUntil returns the true time that passes until this server's clock shows local.
func (h *host) timeUntil(local time.Duration) time.Duration {
	return time.Duration(float64(local-h.localTime())/h.clockRate) + 1
}

// after schedules do to run in this process after d. A pause delays the call, and the end of the process cancels it.
func (h *host) after(d time.Duration, do func()) {
	incarnation := h.incarnation
	h.world.after(d, func() { h.runInProcess(incarnation, do) })
}

func (h *host) runInProcess(incarnation int, do func()) {
	switch {
	case !h.up || h.incarnation != incarnation:
	case h.pausedUntil > h.world.now:
		h.world.at(h.pausedUntil, func() { h.runInProcess(incarnation, do) })
	default:
		do()
	}
}

// countEffect counts one externally visible action, such as a send or a write, towards a scheduled crash. It reports
// whether the server has crashed.
func (h *host) countEffect() bool {
	if h.crashCountdown > 0 {
		h.crashCountdown--
		if h.crashCountdown == 0 {
			if h.killOnly {
				h.kill(h.downtime)
			} else {
				h.crash(h.downtime)
			}
			return true
		}
	}
	return false
}

// start starts a server process. During the fault phase, the start takes as long as the disk needs to open the store.
func (h *host) start() {
	w := h.world
	if h.up || h.damage != nil {
		return
	}
	if w.faultsEnded {
		h.startProcess()
		return
	}
	if h.diskHungUntil > w.now {
		w.countSituation(sawHungStart)
	}
	incarnation := h.incarnation
	w.after(h.diskDelay(4*randomDuration(w.diskRand, w.plan.StepMax)), func() {
		if h.incarnation == incarnation {
			h.startProcess()
		}
	})
}

// startProcess opens the store and starts all replicas.
func (h *host) startProcess() {
	if h.up || h.damage != nil {
		return
	}
	w := h.world
	h.incarnation++
	h.run = raft.RunID(uint64(h.number)<<32 + uint64(h.incarnation))
	h.programByRun[h.run] = h.program
	h.maybeEndWitness()
	h.up, h.restartPending, h.pausedUntil, h.crashCountdown, h.killOnly = true, false, 0, 0, false
	h.expectedDiskError = h.store.injectStartError(h.startError, h.startErrorOnce)
	h.clockBase, h.clockSince = startTime+randomDuration(w.jobRand, 1000*time.Hour), w.now
	h.writer = logWriter{host: h}
	h.replicas = nil
	w.traceBoth("server %v starts, run %d", h, h.incarnation)
	if h.replacement != nil && h.incarnation > 1 {
		w.countSituation(sawReplacedServerReturned)
	}
	soon := 0.06
	// If the previous process was killed after a disk error, this one may read data that is not durable. Make a power cut
	// more likely in that case.
	if h.store.disk.mutationFailed {
		soon = 0.3
	}
	if !w.faultsEnded && chance(w.diskRand, soon) {
		h.store.disk.powerCutCountdown, h.store.disk.rand, h.downtime = 1+w.diskRand.IntN(25), w.diskRand, time.Second
	}
	err := h.openReplicas()
	if h.startError > 0 {
		h.startError = 0
		// Clear the injected start error, unless it fails only one call. Such an error stays scheduled if it has not happened
		// yet, and hits a later call.
		if !h.startErrorOnce {
			h.store.disk.failCountdown, h.store.disk.readFailCountdown = 0, 0
		}
	}
	switch {
	case h.store.lostPower():
		w.countSituation(sawCrashInStart)
		h.crash(randomDuration(w.diskRand, time.Second))
	case errors.Is(err, errDisk) && h.expectedDiskError != nil && !isDamage(err):
		w.countSituation(sawStartFailed)
		h.restartAfterDiskError(randomDuration(w.diskRand, time.Second))
	case isDamage(err) && h.damageExpected:
		h.handleDamagedStore(err)
		h.crash(0)
	case err != nil:
		w.fail(checkStart, "server %v does not start: %v", h, firstLine(err))
	}
}

func (h *host) openReplicas() error {
	p := h.world.plan
	err := h.store.open()
	if err != nil {
		return err
	}
	h.shared, err = core.NewShared(core.Config{
		Log: h.store.log(), Snapshots: h.snapshotFiles(), Transport: noTransport{}, Seed: p.Seed<<8 ^ uint64(h.number)<<4 ^ uint64(h.incarnation)<<20,
		CommandBytesMax: p.CommandBytesMax, BlockBytesMax: p.BlockBytesMax, FrameBytesMax: p.frameBytesMax(),
		InflightBytesMax: p.InflightBytesMax, InflightMessagesMax: p.InflightMessagesMax, TailBytesMax: p.TailBytesMax,
		UncommittedBytesMax: p.UncommittedBytesMax, UnappliedBytesMax: p.UnappliedBytesMax,
		UncommittedServerBytesMax: p.UncommittedBytesMax * p.ServerBytesFactor, UnappliedServerBytesMax: p.UnappliedBytesMax * p.ServerBytesFactor,
		Witness: h.witness,
	})
	if err != nil {
		return err
	}
	h.shared.OnWake(func(group raft.GroupID) { h.replicas[group-1].scheduleTurn() })
	h.useLinks()
	if p.streams() {
		h.shared.UseStreams()
	}
	for g := range p.Groups {
		group := raft.GroupID(g + 1)
		if err := h.world.oracle.checkStoreAtStart(h, group); err != nil {
			return err
		}
		r := &replica{host: h, group: group, oracle: h.world.oracle.groups[g], pendingCalls: map[*serverCall]bool{}}
		r.votedUntil, r.runContacts = map[storeRef]raft.Index{}, map[raft.RunID]runContact{}
		r.log = r.oracle.logs[h.number-1]
		r.machine = newMachine(r.oracle, h.id, h.program)
		r.machine.run = h.run
		o := core.GroupOptions{
			ID: group, StateMachine: r.machine, Founders: h.initialMembers(), Limits: p.Limits, ElectionTimeoutMin: p.ElectionTimeoutMin,
			ElectionTimeoutMax: p.ElectionTimeoutMax, HeartbeatInterval: p.HeartbeatInterval, EarlyElections: new(true),
			JoinTimeout: p.JoinTimeout, Priority: p.priority(h.number), ClockDriftPPM: p.ClockDriftPPM,
			SnapshotReplayTime: p.SnapshotReplayTime, SnapshotLogBytes: p.SnapshotLogBytes, SnapshotKeepBytes: p.SnapshotKeepBytes,
			InternalKeepsLevel: h.program.keepsLevel, CheckInterval: p.checkInterval(),
		}
		h.changeLeaseSettings(&o)
		switch {
		case h.world.volumes != nil:
			o.StateMachine = kv.New()
		case p.Durable:
			h.store.machineStores[g].lacksFeed = h.lacksFeed()
			r.machineStoreIndex = h.store.machineStores[g].open(r.machine)
			o.StateMachine = r.durableMachineFor(h.store.machineStores[g])
		case p.Batches:
			o.StateMachine = batchMachine{r.machine}
		}
		if r.core, err = core.New(h.shared, o, h.localTime()); err != nil {
			return err
		}
		h.replicas = append(h.replicas, r)
		r.startObserving()
	}
	return nil
}

func (h *host) initialMembers() []raft.Member {
	if h.joinsLater {
		return nil
	}
	return h.world.initialMembers()
}

func (p *Plan) priority(number int) uint8 {
	if len(p.Priorities) == 0 {
		return 0
	}
	return p.Priorities[(number-1)%len(p.Priorities)]
}

func (w *world) initialMembers() (list []raft.Member) {
	for k := range w.plan.Servers {
		list = append(list, raft.Member{ID: raft.ServerID(k + 1), Address: address(k + 1)})
	}
	return list
}

// address returns the client address of a host.
func address(number int) string { return fmt.Sprintf("s%d", number) }

// crash cuts the server's power. The process ends, and some unsynced writes are lost. The server restarts after
// downFor.
func (h *host) crash(downFor time.Duration) {
	if !h.up {
		return
	}
	h.world.countSituation(sawCrash)
	h.world.traceBoth("server %v crashes", h)
	h.countInterruptedWork()
	before := h.store.disk
	h.store = h.store.crash()
	h.handlePowerLoss(before)
	h.endProcess(downFor)
}

// kill ends the process without a power cut. All writes stay in the page cache, synced or not, and the next process
// reads them. kill falls back to crash if the log is in memory, or if the disk is about to lose data anyway.
func (h *host) kill(downFor time.Duration) {
	if !h.up || h.store.memoryLog != nil || h.store.lostPower() || h.logsBeforeFault != nil || h.logCorrupted {
		h.crash(downFor)
		return
	}
	h.world.countSituation(sawKilled)
	h.world.traceBoth("server %v is killed", h)
	h.countInterruptedWork()
	h.store = h.store.kill()
	h.endProcess(downFor)
}

// endProcess cleans up after the process has ended, and schedules the next start.
func (h *host) endProcess(downFor time.Duration) {
	w := h.world
	h.countInterruptedChanges()
	h.feedRecords()
	h.up, h.crashCountdown = false, 0
	for _, c := range h.conns {
		c.disconnect()
	}
	for _, k := range h.localCalls {
		if !k.ended {
			k.finish(nil, server.ErrUnknown)
		}
	}
	h.conns, h.localCalls = nil, nil
	h.replicas = nil
	for _, other := range w.hosts {
		other.reportGone(h)
	}
	incarnation := h.incarnation
	w.after(downFor, func() {
		if h.incarnation == incarnation {
			h.start()
		}
	})
}

// countInterruptedWork counts the saves and snapshots that a crash interrupts, for coverage.
func (h *host) countInterruptedWork() {
	if h.writer.inFlight != nil {
		h.world.countSituation(sawCrashInSave)
	}
	for _, r := range h.replicas {
		if len(r.jobQueues[core.LaneSnapshot]) > 0 {
			h.world.countSituation(sawCrashInSnapshot)
		}
	}
}

// handleReplicaStop handles a replica that has stopped after a failure. It checks that an injected fault explains the
// failure, and schedules a restart.
func (h *host) handleReplicaStop(r *replica, why error, store bool) {
	w := h.world
	w.traceBoth("server %v group %d has stopped: %s", h, r.group, firstLine(why))
	damaged := isDamage(why)
	switch {
	case w.volumes != nil:
		w.volumes.handleStop(r, why)
		return
	case damaged && h.damageExpected:
		h.handleDamagedStore(why)
	case w.plan.Durable && (h.losesWrites || h.logCorrupted) && strings.Contains(firstLine(why), "the log was replaced with an older copy"):
		w.countSituation(sawMachineAhead)
		h.damage = fmt.Errorf("%w: %w", persistentlog.ErrDamaged, why)
	// The log has lost its pointer to the snapshot needed to undo a trial restore or a replay, so the correct state cannot
	// be recovered.
	case w.plan.Durable && h.mayLackState() && strings.Contains(firstLine(why), "has no snapshot from which to recover"):
		h.damage = fmt.Errorf("%w: %w", persistentlog.ErrDamaged, why)
	case errors.Is(why, errDisk) && h.expectedDiskError != nil, errors.Is(why, errPower):
		w.countSituation(sawDiskFailed)
	case errors.Is(why, errStopped):
	case h.handleVersionStop(r, why):
	case errors.Is(why, errUnrestorable):
		w.countSituation(sawTrialFailed)
	case h.snapshotCorrupted && w.plan.Servers == 1 && damaged:
	case h.mayLackState() && errors.Is(why, apply.ErrStateMissing): // The only voter has no state to start from.
	// The snapshot was corrupted between its fetch and its restore.
	case h.snapshotCorrupted && damaged && strings.Contains(firstLine(why), "snapshot cannot be used"):
	default:
		w.fail(checkStopHasCause, "server %v group %d stopped, although no fault explains it: %s", h, r.group, firstLine(why))
		return
	}
	if store {
		for _, other := range h.replicas {
			if other != r && other.core.Err() == nil {
				other.inputs.Stop(fmt.Errorf("%w: %w", errStopped, why))
				other.scheduleTurn()
			}
		}
	}
	if h.restartPending {
		return
	}
	h.restartPending = true
	h.after(randomDuration(w.diskRand, restartDelayMax), func() { h.restartAfterDiskError(randomDuration(w.diskRand, 3*time.Second)) })
}

// restartDelayMax is how long a process continues after one of its replicas has stopped.
const restartDelayMax = 500 * time.Millisecond

// restartAfterDiskError restarts a server whose disk has failed. Half of the time the whole machine restarts, and
// otherwise only the process.
func (h *host) restartAfterDiskError(downFor time.Duration) {
	if chance(h.world.diskRand, 0.5) {
		h.kill(downFor)
	} else {
		h.crash(downFor)
	}
}

var errStopped = errors.New("sim: the server stopped because its store failed")
