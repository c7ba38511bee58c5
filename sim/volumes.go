package sim

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// Some runs end with a second cluster, whose volumes are restored from different moments. That loses acknowledged writes
// and repeats terms, so the usual oracle does not apply. The cluster runs the key-value store, under these rules. In all
// other clusters, rule 43 forbids a stop after a contradiction.
var (
	checkRestoredRead    = &check{150, "after volumes were restored, a linearizable read includes the writes that were acknowledged since", nil}
	checkRestoredSettles = &check{151, "after volumes were restored, each replica either serves or has stopped", nil}
	checkRestoredStop    = &check{152, "only a replica with an abandoned history stops after a contradiction", nil}
	checkStaysStopped    = &check{153, "a replica that has found a contradiction stays stopped after a restart", nil}
)

var volumeKey = []byte("words")

// volumeRun is the scenario and the oracle of such a cluster.
type volumeRun struct {
	world   *world
	rand    *rand.Rand
	words   int
	written [][]byte // by group, the latest word that was acknowledged
	late    []*host  // the minority whose volumes are newer
}

// runRestoredVolumes runs the second cluster, with the timing, sizes and witnesses of the first.
func (w *world) runRestoredVolumes() {
	p := *w.plan
	p.Servers, p.Groups, p.Spares = min(max(p.Servers, 3), 5), min(p.Groups, 2), 0
	p.Clients, p.Calls, p.Faults, p.Orders, p.Priorities = nil, nil, nil, nil, nil
	p.rollbacks, p.upgrade, p.rival, p.environment = nil, upgradePlan{}, rivalNone, nil
	p.Durable, p.syncs, p.witnesses = false, syncNever, p.witnesses[:min(1, len(p.witnesses))]
	second := newWorld(&p)
	second.faultsEnded, second.racesEnded, second.fullTrace = true, true, w.fullTrace
	second.volumes = &volumeRun{world: second, rand: rand.New(rand.NewPCG(p.Seed, 150)), written: make([][]byte, p.Groups)}
	second.traceBoth("VOLUMES: a second cluster begins")
	second.schedulePlan()
	second.volumes.run()
	w.failure = second.failure
	w.addToDigest(second.digest)
	w.counts.situations[sawContradiction] += second.counts.situations[sawContradiction]
}

func (v *volumeRun) run() {
	w := v.world
	v.write(1 + v.rand.IntN(5))
	v.settle(w.hosts)
	hosts := slices.Clone(w.hosts)
	v.rand.Shuffle(len(hosts), func(i, k int) { hosts[i], hosts[k] = hosts[k], hosts[i] })
	minority := 1 + v.rand.IntN((len(hosts)-1)/2)
	late, early := hosts[:minority], hosts[minority:]
	images := map[*host]*store{}
	for _, h := range early {
		images[h] = h.store.crash()
	}
	for _, h := range late {
		v.advance(hosts)
		images[h] = h.store.crash()
	}
	v.powerOff(hosts)
	w.traceBoth("all volumes are restored; those of %v are newer", late)
	for _, h := range hosts {
		h.store = images[h]
	}
	v.late = late
	v.powerOn(early)
	v.advance(early)
	w.net.repeatRate = pick(v.rand, 0, 0.3)
	v.powerOn(late)
	v.settle(hosts)
	v.write(2)
	v.settle(hosts)
	v.restartAlone()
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
				proposal := server.Proposal{Kind: raft.KindCommand, Command: kv.Append(volumeKey, word)}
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
		case bytes.Contains(result, want):
			served()
		default:
			v.world.fail(checkRestoredRead, "server %v group %d returns %q, which lacks %s", r.host, r.group, result, want)
		}
	}))
	r.scheduleTurn()
}

func (v *volumeRun) handleStop(r *replica, why error) {
	v.world.countSituation(sawContradiction)
	if !errors.Is(why, contradiction.ErrFound) || isDamage(why) || !slices.Contains(v.late, r.host) {
		v.world.fail(checkRestoredStop, "server %v group %d has stopped: %s", r.host, r.group, firstLine(why))
	}
}

// restartAlone restarts the late hosts without a leader that could show them the contradiction again.
func (v *volumeRun) restartAlone() {
	w := v.world
	var before []*replica
	for _, h := range v.late {
		before = append(before, h.replicas...)
	}
	v.powerOff(w.hosts)
	v.powerOn(v.late)
	for _, r := range before {
		if w.failure == nil && r.core.Err() != nil && r.host.replicas[r.group-1].core.Err() == nil {
			w.fail(checkStaysStopped, "server %v group %d runs again", r.host, r.group)
		}
	}
}
