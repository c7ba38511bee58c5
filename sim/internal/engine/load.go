package engine

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// The rules of progress and economy. They apply to runs with a slow environment and no faults.
var (
	checkSlowElects   = &check{130, "slow links and disks do not prevent an election", nil}
	checkSlowKeeps    = &check{131, "slow links and disks do not end a leader's term", keepsTerm}
	checkSlowServes   = &check{132, "every call succeeds whose deadline allows for the links and disks", nil}
	checkSlowCatchUp  = &check{133, "a follower whose link is twice as fast as the clients write catches up, and can become a voter", nil}
	checkSlowTransfer = &check{134, "leadership can be transferred under load on slow links and disks", nil}
	checkEconomy      = &check{135, "without faults, a follower receives at most 1.3 times the entries and snapshots that it needs", nil}
)

// loadPlan describes what the clients and the operator do in a run without faults. See loadScale for its sizes.
type loadPlan struct {
	bytesPerSecond int // the rate at which the clients write, in all groups together
	largeBytes     int // the size of a large command
	burst          int // the number of large commands that are sent at once
	addsMember     bool
	transfers      bool
}

// usualLoadScale is the factor by which the default size limits are reduced in most runs with a load.
const usualLoadScale = 128

// loadScale returns the scale of a run with a load. A narrow link with a buffer gets the real sizes, because a leader must be
// able to explain that queue by its bytes in flight (design/consensus.md#bad-links).
func loadScale(e *environment) int {
	if e.bufferBytes > 0 && e.bytesPerSecond > 0 && e.bytesPerSecond <= 2*megabit {
		return 1
	}
	return usualLoadScale
}

// newLoadPlan returns a plan without faults. Its servers have the default settings, except for those of snapshots.
func newLoadPlan(seed uint64, e *environment, r *rand.Rand) *Plan {
	p := &Plan{
		Seed: seed, Servers: pick(r, 2, 3, 3, 3, 5), Spares: 1, Groups: pick(r, 1, 1, 1, 2, 3, manyGroups), environment: e,
		Batches: r.IntN(2) == 0, Segments: r.IntN(4) == 0, Durable: r.IntN(2) == 0,
		ElectionTimeoutMin: 300 * time.Millisecond, ElectionTimeoutMax: 600 * time.Millisecond, HeartbeatInterval: 60 * time.Millisecond,
		JoinTimeout: 30 * time.Second, ClockDriftPPM: pick[uint32](r, 0, 1000), DelayMax: time.Millisecond, StepMax: time.Millisecond,
		CommandBytesMax: 2 << 20 / e.scale, BlockBytesMax: 4 << 20 / e.scale, InflightBytesMax: 16 << 20 / e.scale,
		InflightMessagesMax: 256, UncommittedBytesMax: 64 << 20 / e.scale, UnappliedBytesMax: 64 << 20 / e.scale,
		ServerBytesFactor: 4, TailBytesMax: 8 << 20 / e.scale,
		SnapshotReplayTime: time.Hour, SnapshotLogBytes: 256 << 20 / int64(e.scale), SnapshotKeepBytes: 1 << 30 / int64(e.scale),
		Limits: raft.GroupLimits{
			SessionsMax: 100, SessionResultsMax: 256, SessionResultBytes: 1 << 20, ResultBytesMax: 1000, SessionExpiryNanos: int64(time.Hour),
		},
	}
	if p.Durable {
		p.syncs = pick(r, syncNever, syncAlways)
	}
	for k := range 2 * p.Groups {
		p.Clients = append(p.Clients, ClientPlan{Group: raft.GroupID(k/2 + 1), ReadAny: k%2 == 1})
	}
	linkBytes := 8 * megabit / e.scale // A faster link gets no more load, which would only make the run expensive.
	if e.bytesPerSecond > 0 {
		linkBytes = min(linkBytes, e.bytesPerSecond/e.scale)
	}
	e.load = &loadPlan{bytesPerSecond: linkBytes / 2, addsMember: r.IntN(4) > 0, transfers: r.IntN(2) == 0}
	e.load.largeBytes = pick(r, 100_000/e.scale, 100_000/e.scale, 1_000_000/e.scale, p.CommandBytesMax)
	e.load.burst = min(pick(r, 1, 4, 16), p.CommandBytesMax/e.load.largeBytes)
	if r.IntN(3) > 0 {
		// The log holds what a follower can lack without a fault, and mostly less than is written while a state is sent.
		lag := 2*e.load.burstBytes() + int(4*e.busyStepTime().Seconds()*float64(e.load.bytesPerSecond))
		p.SnapshotLogBytes, p.SnapshotKeepBytes = int64(lag), int64(lag*p.Groups)
		p.StateBytes = min(pick(r, 1, 8, 8)*lag, 100*linkBytes/p.Groups)
	}
	return p
}

func (p *Plan) hasLoad() bool { return p.environment != nil && p.environment.load != nil }

func (l *loadPlan) burstBytes() int { return l.burst * l.largeBytes }

// loadRun is the state of a run with a load.
type loadRun struct {
	*loadPlan
	world   *world
	terms   []raft.Term // for each group, the term that must not end; 0 before the first leader is due
	stopped bool
	checked int // the number of calls, from the first on, that are known to have succeeded in time
}

// firstLeaderTimeout is the time after which a group must have a leader that stays.
const firstLeaderTimeout = 20 * time.Second

// runLoad runs a plan without faults, and checks the rules of progress and economy.
func (w *world) runLoad() {
	p := w.plan
	l := &loadRun{loadPlan: p.environment.load, world: w, terms: make([]raft.Term, p.Groups)}
	w.load = l
	w.faultsEnded, w.racesEnded, w.waitersEnded = true, true, true
	rounds := (p.Groups + p.slots() - 1) / p.slots()
	w.runUntil(w.now + time.Duration(rounds)*firstLeaderTimeout)
	if what := w.missingLeader(); what != "" {
		w.fail(checkSlowElects, "%s", what)
		return
	}
	for g := range l.terms {
		l.terms[g] = w.leaderOf(g).seen.term
	}
	for _, h := range w.hosts {
		h.economy = economy{} // So far there were only the empty entries of new leaders, which consist of headers.
	}
	l.write()
	l.read()
	// Write enough to compact the logs, and to outweigh the entries that a new leader has to send again.
	bytes := 4 * l.burstBytes()
	if p.StateBytes > 0 {
		bytes = max(bytes, min(3*int(p.SnapshotKeepBytes), 8*p.CommandBytesMax))
	}
	w.runUntil(w.now + max(10*time.Second, l.writeTime(bytes)))
	if l.addsMember {
		l.addMember(w.hosts[p.Servers])
	}
	if l.transfers {
		l.transferLeadership(w.clientRand.IntN(p.Groups))
	}
	w.waitFor(l.callTimeout(), checkSlowCatchUp, w.convergenceCondition())
	l.stopped = true
	w.waitFor(l.callTimeout(), checkSlowServes, func() string { return describeUnanswered(w.oracle.ops) })
	l.checkCalls()
	w.waitFor(l.callTimeout(), checkSlowCatchUp, w.convergenceCondition())
	w.checkFinalState()
	w.checkEconomy()
	w.countSituation(sawSlowLoad)
}

// writeTime returns the time in which the clients write the given number of bytes.
func (l *loadRun) writeTime(bytes int) time.Duration { return timeOnLink(bytes, l.bytesPerSecond) }

// callTimeout returns a deadline that allows for the environment. A call may need a session and a few protocol steps, and
// may wait behind two bursts on a link that also carries a snapshot.
func (l *loadRun) callTimeout() time.Duration {
	e := l.world.plan.environment
	return 3*time.Second + 8*e.busyStepTime() + 4*e.sendTime(l.burstBytes())
}

// entryOverheadBytes is the approximate size that a block and a session add to a single command.
const entryOverheadBytes = 100

// write sends a burst of large commands and a few small ones, and schedules the next burst.
func (l *loadRun) write() {
	w, r := l.world, l.world.clientRand
	if l.stopped {
		return
	}
	for range l.burst {
		l.call(CallSet, l.largeBytes)
	}
	small := 1 + r.IntN(4)
	pause := l.writeTime(l.burstBytes() + (l.burst+small)*entryOverheadBytes)
	for range small {
		w.after(randomDuration(r, pause), func() { l.call(pick(r, CallSet, CallSwap), commandBytes) })
	}
	w.after(pause, l.write)
}

// read sends a linearizable read, checks the deadlines of all calls, and schedules the next read.
func (l *loadRun) read() {
	l.call(CallRead, 0)
	l.checkCalls()
	l.world.after(randomDuration(l.world.clientRand, 2*time.Second), l.read)
}

// call starts a call of a random client. Of several groups, the last gets few calls, so that it goes quiet in between.
func (l *loadRun) call(kind CallKind, size int) {
	w, r := l.world, l.world.clientRand
	if l.stopped {
		return
	}
	clients := w.clients
	if w.plan.Groups > 1 && r.IntN(30) > 0 {
		clients = clients[:len(clients)-2]
	}
	pick(r, clients...).startCall(&Call{Kind: kind, Key: uint8(r.IntN(keysMax)), Size: size})
}

// checkCalls checks that no call has failed or missed its deadline.
func (l *loadRun) checkCalls() {
	w := l.world
	for ; l.checked < len(w.oracle.ops); l.checked++ {
		k := w.oracle.ops[l.checked]
		end := w.now
		if k.ended {
			end = k.returned
		}
		switch {
		case k.err != nil:
			w.fail(checkSlowServes, "%s %d of group %d has failed: %s", k.kind, k.number, k.group.group, firstLine(k.err))
		case end-k.invoked > l.callTimeout():
			w.fail(checkSlowServes, "%s %d of group %d was not answered within %v", k.kind, k.number, k.group.group, l.callTimeout())
		case !k.ended:
			return
		}
	}
}

// keepsTerm checks that no server begins a new term in a run without faults.
func keepsTerm(r *replica, st *replicaState) error {
	l := r.host.world.load
	if l == nil || l.terms[r.group-1] == 0 {
		return nil
	}
	switch term := l.terms[r.group-1]; {
	case st.term > term:
		return fmt.Errorf("the server is in term %d, although nothing has failed in term %d", st.term, term)
	case st.role != raft.RoleLeader && r.seen.role == raft.RoleLeader && r.seen.term == term:
		return fmt.Errorf("the leader of term %d has stepped down, although nothing has failed", term)
	}
	return nil
}

// loadRequest is an admin request in a run with a load. It is repeated while the leader refuses it for the moment.
type loadRequest struct {
	world *world
	check *check
	send  func(server.Completion)
	done  bool
}

// Complete implements server.Completion.
func (q *loadRequest) Complete(_ []byte, err error) {
	w := q.world
	w.traceFull("ORDER answered: %s", firstLine(err))
	switch {
	case err == nil:
		q.done = true
	case errors.Is(err, server.ErrTransferFailed), errors.Is(err, raft.ErrChangeEarly):
		w.after(time.Second, func() { q.send(q) })
	default:
		w.fail(q.check, "the request has failed: %s", firstLine(err))
	}
}

// addMember adds a new server as a voter to every group, and waits until the changes are complete.
func (l *loadRun) addMember(h *host) {
	w, p := l.world, l.world.plan
	if w.failure != nil {
		return
	}
	w.traceFull("ORDER: add server %v to all groups", h)
	h.start()
	var requests []*loadRequest
	bytes := 0
	for g := range w.oracle.groups {
		leader := w.hosts[w.oracle.groups[g].leaders[l.terms[g]]-1].replicas[g]
		q := &loadRequest{world: w, check: checkSlowCatchUp, send: func(done server.Completion) {
			leader.inputs.ChangeMembership(raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeAddVoter, Member: h.member()}}}, done)
			leader.scheduleTurn()
		}}
		q.send(q)
		requests = append(requests, q)
		bytes += p.StateBytes + int(leader.logBytes(leader.seen.first, leader.seen.next))
	}
	// The link has at least the clients' rate to spare. Allow twice the time that this needs.
	within := 2*l.writeTime(bytes) + 4*l.callTimeout() + time.Duration(2*p.StateBytes/p.chunkBytesMax())*p.environment.busyStepTime()
	w.waitFor(within, checkSlowCatchUp, func() string {
		if g := slices.IndexFunc(requests, func(q *loadRequest) bool { return !q.done }); g >= 0 {
			return sprintf("server %v has not become a voter of group %d", h, g+1)
		}
		return ""
	})
	if h.installedAsNonVoter {
		w.countSituation(sawSlowSnapshot)
	}
}

// transferLeadership transfers the leadership of a group to another voter. That may take one election.
func (l *loadRun) transferLeadership(g int) {
	w, term := l.world, l.terms[g]
	if w.failure != nil {
		return
	}
	leader := w.hosts[w.oracle.groups[g].leaders[term]-1].replicas[g]
	others := slices.DeleteFunc(slices.Clone(leader.seen.membership.Voters), leader.host.isMember)
	if len(others) == 0 {
		return
	}
	to := pick(w.clientRand, 0, pick(w.clientRand, others...).ID)
	w.traceFull("ORDER to server %v: transfer leadership of group %d to server %d", leader.host, leader.group, to)
	q := &loadRequest{world: w, check: checkSlowTransfer, send: func(done server.Completion) {
		if leader.seen.role != raft.RoleLeader { // The successor has taken over after the request timed out.
			done.Complete(nil, nil)
			return
		}
		leader.inputs.TransferLeadership(to, done)
		leader.scheduleTurn()
	}}
	l.terms[g] = term + 1
	q.send(q)
	w.waitFor(2*l.callTimeout(), checkSlowTransfer, func() string {
		if r := w.leaderOf(g); !q.done || r == nil || r == leader {
			return sprintf("group %d has no new leader", leader.group)
		}
		return ""
	})
}

// economy counts the bytes of entries and snapshots on their way to one server.
type economy struct {
	receivedBytes, neededBytes int
	// awaitsEntries is true for each group that has saved no entry since it installed a snapshot.
	awaitsEntries [manyGroups + 1]bool
}

// recordNeeded counts what a follower saves. A snapshot that directly follows another was not needed: the leader should
// have kept the entries in between.
func (r *replica) recordNeeded(st *replicaState, u *persistentlog.Update) {
	e := &r.host.economy
	if u.Installed && !e.awaitsEntries[r.group] {
		e.neededBytes += int(u.Snapshot.Size)
		if u.Snapshot.IsSyncPoint() {
			e.neededBytes += r.streamBytes
		}
		e.awaitsEntries[r.group] = true
	}
	if len(u.Blocks) > 0 && st.role != raft.RoleLeader {
		e.neededBytes += blockBytes(u.Blocks)
		e.awaitsEntries[r.group] = false
	}
}

func (w *world) checkEconomy() {
	for _, h := range w.hosts {
		if e := &h.economy; 10*e.receivedBytes > 13*e.neededBytes {
			w.fail(checkEconomy, "server %v has received %d bytes, but needed only %d", h, e.receivedBytes, e.neededBytes)
		}
	}
}
