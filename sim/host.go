package sim

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/replicacore"
)

// host is one server: a store that outlives its processes, a clock, and while it is up the replicas of every group. It
// stands where server.Server stands, and does what that one's goroutines do.
type host struct {
	w           *world
	id          raft.ServerID
	number      int // among the hosts, from 1; that of a founder is its id
	identity    persistentlog.Identity
	formatCount int // how often its store was formatted

	store *store

	joinsLater          bool  // it has no founders, and is told by a leader what it belongs to
	startScheduled      bool  // it was started once, or will be
	retired             bool  // it was lost, as far as the operator knows
	installedAsNonVoter bool  // it has installed a snapshot while it was no voter
	replacement         *host // that has taken its place, or is about to

	up             bool
	incarnation    int // counts starts
	run            raft.RunID
	pausedUntil    time.Duration
	crashCountdown int  // after so many effects it crashes; 0: it does not
	killOnly       bool // it is killed then, and the power stays
	downtime       time.Duration
	restartPending bool // it has failed and waits for its restart

	damage             error      // its store was found damaged, which is for good
	logCorrupted       bool       // a bit of its log was flipped, which is found some time
	snapshotCorrupted  bool       // a bit of a snapshot was flipped: it may need the leader's
	damageExpected     bool       // a fault explains it if its store is found damaged
	losesWrites        bool       // its store has lost, or is about to lose, what it promised
	segmentsRolledBack bool       // its log was put back to an older copy, and its witness was not
	logsBeforeFault    []logImage // what its logs were before their disk began to lose writes; nil: it has not
	countsAsDamaged    bool       // it counts among those whose store was harmed
	expectedDiskError  error      // faults of its disk that were planned, and that may fence it

	diskSlowdown, applySlowdown  float64
	diskHungUntil, saveHungUntil time.Duration
	applyHungUntil               time.Duration // its state machines execute nothing before
	truncationHang               time.Duration // how long the next save hangs that cuts a log
	startError                   int           // the call of the next start that fails; odd: a read
	startErrorOnce               bool          // the one after it succeeds

	shared     *replicacore.Shared
	replicas   []*replica // by group, from 1
	writer     logWriter
	conns      []*conn
	localCalls []*op // within its process

	clockBase, clockSince time.Duration
	clockRate             float64
}

// addHost adds a server with an empty store.
func (w *world) addHost(id raft.ServerID) *host {
	h := &host{w: w, id: id, number: len(w.hosts) + 1, clockRate: 1}
	w.hosts = append(w.hosts, h)
	for _, o := range w.oracle.groups {
		o.logs = append(o.logs, &logModel{requested: newImage(), durable: newImage()})
	}
	h.format()
	return h
}

// String names a server, and the store that it began with where that is not the first one of its id.
func (h *host) String() string {
	if h.number == int(h.id) {
		return fmt.Sprint(h.id)
	}
	return fmt.Sprintf("%d (host %d)", h.id, h.number)
}

// format makes a new, empty store.
func (h *host) format() {
	h.formatCount++
	h.identity = persistentlog.Identity{
		Cluster: raft.ClusterID{0xc1}, Server: h.id, Store: storeOf(h.number, h.formatCount),
	}
	h.store = h.w.formatStore(h.identity)
	h.w.oracle.recordFormat(h)
}

// localTime is what this server's clock shows.
func (h *host) localTime() time.Duration {
	return h.clockBase + time.Duration(float64(h.w.now-h.clockSince)*h.clockRate)
}

func (h *host) setClockRate(rate float64) {
	h.clockBase, h.clockSince, h.clockRate = h.localTime(), h.w.now, rate
}

// timeUntil is how long it takes in truth until the clock shows local.
func (h *host) timeUntil(local time.Duration) time.Duration {
	return time.Duration(float64(local-h.localTime())/h.clockRate) + 1
}

// after has this process do something in d, if it still lives and when it runs.
func (h *host) after(d time.Duration, do func()) {
	life := h.incarnation
	h.w.after(d, func() { h.runInProcess(life, do) })
}

func (h *host) runInProcess(life int, do func()) {
	switch {
	case !h.up || h.incarnation != life:
	case h.pausedUntil > h.w.now:
		h.w.at(h.pausedUntil, func() { h.runInProcess(life, do) })
	default:
		do()
	}
}

// countEffect counts an effect, something that others may see or that lasts, and reports whether the server has crashed by it.
func (h *host) countEffect() bool {
	if h.crashCountdown > 0 {
		if h.crashCountdown--; h.crashCountdown == 0 {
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

// start starts a process, which is up when its disk has given it what it opens.
func (h *host) start() {
	w := h.w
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
	life := h.incarnation
	w.after(h.diskDelay(4*randomDuration(w.diskRand, w.plan.StepMax)), func() {
		if h.incarnation == life {
			h.startProcess()
		}
	})
}

// startProcess opens the store and starts every replica on it.
func (h *host) startProcess() {
	if h.up || h.damage != nil {
		return
	}
	w := h.w
	h.incarnation++
	h.run = raft.RunID(uint64(h.number)<<32 + uint64(h.incarnation))
	h.up, h.restartPending, h.pausedUntil, h.crashCountdown, h.killOnly = true, false, 0, 0, false
	h.expectedDiskError = h.store.injectStartError(h.startError, h.startErrorOnce)
	h.clockBase, h.clockSince = startTime+randomDuration(w.jobRand, 1000*time.Hour), w.now
	h.writer = logWriter{h: h}
	h.replicas = nil
	w.traceBoth("server %v starts, run %d", h, h.incarnation)
	if h.replacement != nil && h.incarnation > 1 {
		w.countSituation(sawReplacedServerReturned)
	}
	soon := 0.06
	if h.store.disk.mutationFailed { // it was killed after its disk had failed, and what it reads may not be durable
		soon = 0.3
	}
	if !w.faultsEnded && chance(w.diskRand, soon) {
		h.store.disk.powerCutCountdown, h.store.disk.rand, h.downtime = 1+w.diskRand.IntN(25), w.diskRand, time.Second
	}
	err := h.openReplicas()
	if h.startError > 0 {
		h.startError = 0
		if !h.startErrorOnce { // what is to fail once may be a call of what follows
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
	p := h.w.plan
	err := h.store.open()
	if err != nil {
		return err
	}
	h.shared, err = replicacore.NewShared(server.Options{
		Log: h.store.log(), Snapshots: h.store.files, Transport: noTransport{}, Seed: p.Seed<<8 ^ uint64(h.number)<<4 ^ uint64(h.incarnation)<<20,
		CommandBytesMax: p.CommandBytesMax, BlockBytesMax: p.BlockBytesMax, FrameBytesMax: p.frameBytesMax(),
		InflightBytesMax: p.InflightBytesMax, InflightMessagesMax: p.InflightMessagesMax, TailBytesMax: p.TailBytesMax,
		UncommittedBytesMax: p.UncommittedBytesMax, UnappliedBytesMax: p.UnappliedBytesMax,
		UncommittedServerBytesMax: p.UncommittedBytesMax * p.ServerBytesFactor, UnappliedServerBytesMax: p.UnappliedBytesMax * p.ServerBytesFactor,
	})
	if err != nil {
		return err
	}
	for g := range p.Groups {
		group := raft.GroupID(g + 1)
		if err := h.w.oracle.checkStoreAtStart(h, group); err != nil {
			return err
		}
		r := &replica{h: h, group: group, oracle: h.w.oracle.groups[g], pendingCalls: map[*serverCall]bool{}}
		r.log = r.oracle.logs[h.number-1]
		r.machine = newMachine(r.oracle, h.id)
		o := server.GroupOptions{
			ID: group, StateMachine: r.machine, Founders: h.initialMembers(), Limits: p.Limits, ElectionTimeoutMin: p.ElectionTimeoutMin,
			ElectionTimeoutMax: p.ElectionTimeoutMax, HeartbeatInterval: p.HeartbeatInterval,
			JoinTimeout: p.JoinTimeout, Priority: p.priority(h.number), ClockDriftPPM: p.ClockDriftPPM,
			SnapshotReplayTime: p.SnapshotReplayTime, SnapshotLogBytes: p.SnapshotLogBytes, SnapshotKeepBytes: p.SnapshotKeepBytes,
		}
		switch {
		case p.Durable:
			r.machineStoreIndex = h.store.machineStores[g].open(r.machine)
			o.StateMachine = durableMachine{r.machine, h.store.machineStores[g]}
		case p.Batches:
			o.StateMachine = batchMachine{r.machine}
		}
		if r.core, err = replicacore.NewReplica(h.shared, o, h.localTime()); err != nil {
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
	return h.w.initialMembers()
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

// address is where clients find a host.
func address(number int) string { return fmt.Sprintf("s%d", number) }

// crash loses power: what was not synced is gone in part, and the process with everything it knew. It is started again
// later.
func (h *host) crash(downFor time.Duration) {
	if !h.up {
		return
	}
	h.w.countSituation(sawCrash)
	h.w.traceBoth("server %v crashes", h)
	h.countInterruptedWork()
	before := h.store.disk
	h.store = h.store.crash()
	h.handlePowerLoss(before)
	h.endProcess(downFor)
}

// kill ends the process and nothing else: what it has written stands in the system's memory, synced or not, and the next one
// reads it there. Where the disk is about to lose something by itself, or the log is in memory, it is a crash.
func (h *host) kill(downFor time.Duration) {
	if !h.up || h.store.memoryLog != nil || h.store.lostPower() || h.logsBeforeFault != nil || h.logCorrupted {
		h.crash(downFor)
		return
	}
	h.w.countSituation(sawKilled)
	h.w.traceBoth("server %v is killed", h)
	h.countInterruptedWork()
	h.store = h.store.kill()
	h.endProcess(downFor)
}

// endProcess takes a process away that has ended, and has the next one start later.
func (h *host) endProcess(downFor time.Duration) {
	w := h.w
	h.countInterruptedChanges()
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
	life := h.incarnation
	w.after(downFor, func() {
		if h.incarnation == life {
			h.start()
		}
	})
}

// countInterruptedWork counts in which work it was interrupted.
func (h *host) countInterruptedWork() {
	if h.writer.inFlight != nil {
		h.w.countSituation(sawCrashInSave)
	}
	for _, r := range h.replicas {
		if len(r.jobQueues[replicacore.LaneSnapshot]) > 0 {
			h.w.countSituation(sawCrashInSnapshot)
		}
	}
}

// handleReplicaStop deals with a replica that has stopped for good.
func (h *host) handleReplicaStop(r *replica, why error, store bool) {
	w := h.w
	w.traceBoth("server %v group %d has stopped: %s", h, r.group, firstLine(why))
	damaged := isDamage(why)
	switch {
	case damaged && h.damageExpected:
		h.handleDamagedStore(why)
	case w.plan.Durable && (h.losesWrites || h.logCorrupted) && strings.Contains(firstLine(why), "the log was replaced with an older copy"):
		w.countSituation(sawMachineAhead)
		h.damage = fmt.Errorf("%w: %w", persistentlog.ErrDamaged, why)
	case errors.Is(why, errDisk) && h.expectedDiskError != nil, errors.Is(why, errPower):
		w.countSituation(sawDiskFailed)
	case errors.Is(why, errStopped):
	case h.snapshotCorrupted && w.plan.Servers == 1 && damaged:
	case h.snapshotCorrupted && damaged && strings.Contains(firstLine(why), "snapshot cannot be used"): // it decayed between its fetch and its restore
	default:
		w.fail(checkStopHasCause, "server %v group %d stopped, although no fault explains it: %s", h, r.group, firstLine(why))
		return
	}
	if store {
		for _, other := range h.replicas {
			if other != r && other.core.Err() == nil {
				other.in.Stop(fmt.Errorf("%w: %w", errStopped, why))
				other.scheduleTurn()
			}
		}
	}
	if h.restartPending {
		return
	}
	h.restartPending = true
	h.after(randomDuration(w.diskRand, 500*time.Millisecond), func() { h.restartAfterDiskError(randomDuration(w.diskRand, 3*time.Second)) })
}

// restartAfterDiskError starts another process in the place of one whose disk has failed, on the same system or after it was started again, too.
func (h *host) restartAfterDiskError(downFor time.Duration) {
	if chance(h.w.diskRand, 0.5) {
		h.kill(downFor)
	} else {
		h.crash(downFor)
	}
}

var errStopped = errors.New("sim: the server stopped because its store failed")
