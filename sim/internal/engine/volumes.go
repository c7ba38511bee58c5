package engine

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/contradiction"
	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// Some runs end with a second cluster, whose volumes are restored from different moments. That loses acknowledged writes
// and repeats terms, so the usual oracle does not apply. The cluster runs the key-value store, under these rules. In all
// other clusters, rule 43 forbids a stop after a contradiction.
var (
	checkRestoredRead    = &check{150, "after volumes were restored, a linearizable read includes the writes that were acknowledged since", nil}
	checkRestoredSettles = &check{151, "after volumes were restored, each replica either serves or has stopped", nil}
	checkRestoredStop    = &check{152, "only a replica with an abandoned history stops after a contradiction", nil}
	checkRecordHolds     = &check{153, "with the record of a contradiction, a replica does not vote, answer or change its log", nil}
)

var volumeKey = []byte("words")

// volumeRun is the scenario and the oracle of such a cluster.
type volumeRun struct {
	world   *world
	rand    *rand.Rand
	words   int
	written [][]byte // by group, the latest word that was acknowledged
	late    []*host  // the minority whose volumes are newer
	// shared has, by group, the last entry of both histories. It is set only for the first reads after all hosts have started together.
	shared []raft.Index
	// recorded has the stored state of each replica that has started with the record of a contradiction.
	recorded map[*replica]logSummary
}

// logSummary is what a replica has stored.
type logSummary struct {
	hard                  raft.HardState
	first, next, snapshot raft.Index
	chain                 uint64
}

func (w *world) runRestoredVolumes() { w.runVolumes(150, (*volumeRun).run) }

// runVolumes runs a scenario in another cluster, with the timing, sizes and witnesses of the first.
func (w *world) runVolumes(stream uint64, scenario func(*volumeRun)) {
	p := *w.plan
	p.Servers, p.Groups, p.Spares = min(max(p.Servers, 3), 5), min(p.Groups, 2), 0
	p.Clients, p.Calls, p.Faults, p.Orders, p.Priorities = nil, nil, nil, nil, nil
	p.rollbacks, p.upgrade, p.rival, p.environment = nil, upgradePlan{}, rivalNone, nil
	p.Durable, p.syncs, p.witnesses = false, syncNever, p.witnesses[:min(1, len(p.witnesses))]
	second := newWorld(&p)
	second.faultsEnded, second.racesEnded, second.fullTrace = true, true, w.fullTrace
	second.volumes = &volumeRun{world: second, rand: rand.New(rand.NewPCG(p.Seed, stream)), written: make([][]byte, p.Groups)}
	second.traceBoth("VOLUMES: a second cluster begins")
	second.schedulePlan()
	scenario(second.volumes)
	w.failure = second.failure
	w.addToDigest(second.digest)
	w.counts.situations[sawContradiction] += second.counts.situations[sawContradiction]
}

func (v *volumeRun) run() {
	w := v.world
	v.write(1 + v.rand.IntN(5))
	v.settle(w.hosts)
	v.recordFalseContradiction(pick(v.rand, w.hosts...))
	hosts := v.shuffledHosts()
	// If the servers have had time to record both histories, they need no entries to tell them apart.
	isRecorded := mixHash(w.plan.Seed, 156)%3 == 0
	minority := 1 + v.rand.IntN((len(hosts)-1)/2)
	late, early := hosts[:minority], hosts[minority:]
	images := map[*host]*store{}
	for _, h := range early {
		images[h] = h.store.crash()
	}
	shared, isComparable := v.lowestCommits(early), true
	for _, h := range late {
		v.advance(hosts)
		if isRecorded {
			v.write(2)
			v.awaitRecords(hosts)
		}
		images[h] = h.store.crash()
		for g, r := range h.replicas {
			isComparable = isComparable && r.core.Status().First <= shared[g]
		}
	}
	v.powerOff(hosts)
	w.traceBoth("all volumes are restored; those of %v are newer", late)
	for _, h := range hosts {
		h.store = images[h]
	}
	v.late = late
	deliverQueued := v.queueForLateHosts()
	v.powerOn(early)
	if isRecorded { // The first term of the new history shows where it has branched off.
		v.write(1)
		v.awaitRecords(early)
	}
	v.advance(early)
	if isRecorded {
		v.awaitRecords(early)
	}
	w.net.repeatRate = pick(v.rand, 0, 0.3)
	// If all start together, a late host may win the election. A log that it has compacted proves no contradiction.
	if (isComparable || isRecorded) && v.rand.IntN(2) == 0 {
		v.write(2) // A log stores that an entry is committed only with a later entry.
		v.settle(early)
		v.powerOff(early)
		v.powerOn(early)
		if !isRecorded {
			v.shared = shared
		}
	} else if canSpareOne := len(early)-1 > len(hosts)/2; canSpareOne {
		v.restartBesideLateHosts(early[0], early[1:])
	}
	v.powerOn(late)
	if v.rand.IntN(2) == 0 {
		deliverQueued()
	}
	w.onSend = nil
	v.settle(hosts)
	v.shared = nil
	v.write(2)
	v.settle(hosts)
	if isRecorded {
		v.checkLateHostsStopped()
	}
	v.restartLate(early)
}

func (v *volumeRun) shuffledHosts() []*host {
	hosts := slices.Clone(v.world.hosts)
	v.rand.Shuffle(len(hosts), func(i, k int) { hosts[i], hosts[k] = hosts[k], hosts[i] })
	return hosts
}

// restartBesideLateHosts restarts an early host, which then hears only from the late ones for a while. So it asks them for votes.
func (v *volumeRun) restartBesideLateHosts(h *host, majority []*host) {
	w := v.world
	v.powerOff([]*host{h})
	v.write(2)
	isInMajority := func(number int) bool { return slices.Contains(majority, w.hosts[number-1]) }
	heal := w.net.addCut(func(from, to int) bool { return isInMajority(from) && !isInMajority(to) })
	w.after(3*w.plan.ElectionTimeoutMax, heal)
	v.powerOn([]*host{h})
}

// queueForLateHosts keeps the requests for votes that are sent to the late hosts, as a transport does until it has a connection.
// The result delivers those whose sender has not restarted since.
func (v *volumeRun) queueForLateHosts() (deliver func()) {
	w := v.world
	var queued []raft.Message
	w.onSend = func(m raft.Message) {
		isRequest := m.Type == raft.MessagePreVoteRequest || m.Type == raft.MessageVoteRequest
		if isRequest && slices.Contains(v.late, w.findHost(m.To, m.ToStore)) {
			queued = append(queued, m)
		}
	}
	return func() {
		for _, m := range queued {
			if from := w.findHost(m.From, m.FromStore); from.run == m.FromRun {
				w.net.deliver(m, w.findHost(m.To, m.ToStore), from)
			}
		}
	}
}

// lowestCommits returns, by group, the last entry that all the hosts know to be committed.
func (v *volumeRun) lowestCommits(hosts []*host) []raft.Index {
	commits := make([]raft.Index, v.world.plan.Groups)
	for g := range commits {
		commits[g] = hosts[0].replicas[g].core.Status().Commit
		for _, h := range hosts {
			commits[g] = min(commits[g], h.replicas[g].core.Status().Commit)
		}
	}
	return commits
}

// recordFalseContradiction restarts a healthy host with a record, as a copy of the cluster could have caused it. The host
// must continue by itself, because no entry is written meanwhile that would let a leader compact the shared entries.
func (v *volumeRun) recordFalseContradiction(h *host) {
	for _, r := range h.replicas {
		record, err := wire.EncodeClientValue(contradiction.Record{Store: h.store.identity.Store, Leader: 99, Index: 1 + raft.Index(v.rand.IntN(2))})
		if err == nil {
			err = h.store.files.WriteRecord(r.group, contradiction.RecordName, record)
		}
		if err != nil {
			v.world.fail(checkStart, "cannot write a record: %v", err)
		}
	}
	v.powerOff([]*host{h})
	v.powerOn([]*host{h})
	v.settle(v.world.hosts)
}

// advance lets the running hosts write, often in new terms.
func (v *volumeRun) advance(running []*host) {
	for range pick(v.rand, 0, 0, 1, 1, 2) {
		v.write(1)
		v.powerOff(running)
		v.powerOn(running)
	}
	v.write(pick(v.rand, 1, 3, 3, 25))
}

// powerOff cuts the power, and waits until no message is under way.
func (v *volumeRun) powerOff(hosts []*host) {
	for _, h := range hosts {
		h.crash(24 * time.Hour)
	}
	v.world.runUntil(v.world.now + 2*v.world.plan.DelayMax)
}

func (v *volumeRun) powerOn(hosts []*host) {
	for _, h := range hosts {
		h.start()
	}
}

// write appends new words in each group, until count of them are acknowledged.
func (v *volumeRun) write(count int) {
	w := v.world
	for g := range w.plan.Groups {
		left, open := count, 0
		w.waitFor(snapshotRecoveryTimeout, checkRestoredSettles, func() string {
			for _, h := range w.hosts {
				if !h.up || open > 0 || left == 0 || h.replicas[g].core.Status().Role != raft.RoleLeader {
					continue
				}
				v.words++
				open++
				word := []byte(sprintf("<%d>", v.words))
				proposal := core.Proposal{Kind: raft.KindCommand, Command: kv.Append(volumeKey, word)}
				h.replicas[g].inputs.Propose(proposal, completionFunc(func(_ []byte, err error) {
					open--
					if err == nil {
						left--
						v.written[g] = word
					}
				}))
				h.replicas[g].scheduleTurn()
			}
			if left > 0 {
				return sprintf("group %d acknowledges no write", g+1)
			}
			return ""
		})
	}
}

// settle reads on all replicas of the hosts at once, until each has answered or stopped.
func (v *volumeRun) settle(hosts []*host) {
	served := map[*replica]bool{}
	v.world.waitFor(snapshotRecoveryTimeout, checkRestoredSettles, func() (missing string) {
		for _, h := range hosts {
			for _, r := range h.replicas {
				if !served[r] && r.core.Err() == nil {
					missing = sprintf("server %v group %d neither serves nor stops", h, r.group)
					v.read(r, func() { served[r] = true })
				}
			}
		}
		return missing
	})
}

// read calls served if a linearizable read succeeds. A witness must instead have the commit index of a leader.
func (v *volumeRun) read(r *replica, served func()) {
	if r.host.witness {
		st := r.core.Status()
		if leader := v.world.findHost(st.Leader, raft.StoreID{}); leader != nil && leader.replicas[r.group-1].core.Status().Commit == st.Commit {
			served()
		}
		return
	}
	want := v.written[r.group-1]
	r.inputs.Query(kv.Get(volumeKey), raft.Consistency{}, false, completionFunc(func(result []byte, err error) {
		switch {
		case err != nil:
		case bytes.Contains(result, want), v.hasIncomparableLeader(r.group):
			served()
		default:
			v.world.fail(checkRestoredRead, "server %v group %d returns %q, which lacks %s", r.host, r.group, result, want)
		}
	}))
	r.scheduleTurn()
}

// hasIncomparableLeader reports whether a late host has won the election after a common start, and has compacted the
// shared entries since its image was taken. It then overwrites the others' writes, as docs/failures/get-data-back.md#replace-the-lost-disk says.
func (v *volumeRun) hasIncomparableLeader(group raft.GroupID) bool {
	return v.shared != nil && slices.ContainsFunc(v.late, func(h *host) bool {
		st := h.replicas[group-1].core.Status()
		return st.Role == raft.RoleLeader && st.First > v.shared[group-1]
	})
}

func (v *volumeRun) handleStop(r *replica, why error) {
	v.world.countSituation(sawContradiction)
	if !errors.Is(why, contradiction.ErrFound) || isDamage(why) || !slices.Contains(v.late, r.host) {
		v.world.fail(checkRestoredStop, "server %v group %d has stopped: %s", r.host, r.group, firstLine(why))
	}
}

// restartLate restarts the late hosts, at first without a leader that could show them the contradiction again.
func (v *volumeRun) restartLate(early []*host) {
	w := v.world
	var stopped []*replica
	for _, h := range v.late {
		stopped = append(stopped, slices.DeleteFunc(slices.Clone(h.replicas), func(r *replica) bool { return r.core.Err() == nil })...)
	}
	v.powerOff(w.hosts)
	v.powerOn(v.late)
	v.recorded = map[*replica]logSummary{}
	for _, old := range stopped {
		r := old.host.replicas[old.group-1]
		v.recorded[r] = v.summarizeLog(r)
		r.inputs.Query(kv.Get(volumeKey), raft.Consistency{Level: raft.Stale}, false, completionFunc(func(_ []byte, err error) {
			if err == nil {
				w.fail(checkRecordHolds, "server %v group %d answers a read", r.host, r.group)
			}
		}))
		r.scheduleTurn()
	}
	w.runUntil(w.now + 3*w.plan.ElectionTimeoutMax)
	v.powerOn(early)
	v.write(1)
	v.settle(w.hosts)
	for _, old := range stopped {
		r := old.host.replicas[old.group-1]
		if after := v.summarizeLog(r); w.failure == nil && (r.core.Err() == nil || after != v.recorded[r]) {
			w.fail(checkRecordHolds, "server %v group %d has stored %v and then %v; its error is %v", r.host, r.group, v.recorded[r], after, r.core.Err())
		}
	}
}

func (v *volumeRun) summarizeLog(r *replica) logSummary {
	stored, err := r.host.store.log().Load(r.group)
	if err != nil {
		v.world.fail(checkStart, "server %v cannot load group %d: %v", r.host, r.group, err)
	}
	return logSummary{hard: stored.Hard, first: stored.First, next: stored.Next, snapshot: stored.Snapshot.Index, chain: stored.Chain}
}

func (v *volumeRun) checkSentMessage(r *replica, m *raft.Message) {
	if _, recorded := v.recorded[r]; recorded && m.Type != raft.MessageNotice {
		v.world.fail(checkRecordHolds, "server %v group %d sends a %v", r.host, r.group, m.Type)
	}
}
