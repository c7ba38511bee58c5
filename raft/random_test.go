package raft

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Each seed determines a cluster, a workload and a schedule of faults. After the faults end, the cluster must elect a
// leader, commit a new entry and converge, each within a time limit. The invariants are checked after every turn.
//
//	OARLOCK_SEEDS=5000 go test ./raft -run TestRandomRuns   runs more seeds, starting at OARLOCK_SEED
//	OARLOCK_SEED=17    go test ./raft -run TestRandomRuns   runs one seed and prints its transcript if it fails

const defaultSeedCount = 800

func TestRandomRunsKeepAllInvariantsAndRecover(t *testing.T) {
	first, count := uint64(1), uint64(defaultSeedCount)
	if testing.Short() {
		count = 25
	}
	if s := os.Getenv("OARLOCK_SEED"); s != "" {
		first, count = parseUint(t, s), 1
	}
	if s := os.Getenv("OARLOCK_SEEDS"); s != "" {
		count = parseUint(t, s)
	}
	var sum runCounters
	for seed := first; seed < first+count; seed++ {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			var transcript *strings.Builder
			if count == 1 {
				transcript = &strings.Builder{}
			}
			sum.add(randomRun(t, seed, transcript))
		})
	}
	t.Logf("%d runs: %+v", count, sum)
	if count >= defaultSeedCount && !t.Failed() {
		// The test would pass trivially if the generator stopped producing these events.
		require.Positive(t, sum.elections)
		require.Positive(t, sum.truncations)
		require.Positive(t, sum.installs)
		require.Positive(t, sum.fills)
		require.Positive(t, sum.reads)
		require.Positive(t, sum.crashes)
		require.Positive(t, sum.changes)
		require.Positive(t, sum.leases)
		require.Positive(t, sum.transfers)
	}
}

func parseUint(t *testing.T, s string) uint64 {
	n, err := strconv.ParseUint(s, 10, 64)
	require.NoError(t, err)
	return n
}

func TestSameSeedGivesTheSameRun(t *testing.T) {
	for seed := uint64(1); seed <= 12; seed++ {
		var a, b strings.Builder
		randomRun(t, seed, &a)
		randomRun(t, seed, &b)
		require.NotEmpty(t, a.String())
		if a.String() != b.String() {
			t.Fatalf("seed %d gave two runs", seed)
		}
	}
}

// runCounters counts the events that occurred in random runs.
type runCounters struct {
	elections, truncations, installs, fills, reads, crashes, commits, changes, leases, transfers int
}

func (s *runCounters) add(o runCounters) {
	s.elections += o.elections
	s.truncations += o.truncations
	s.installs += o.installs
	s.fills += o.fills
	s.reads += o.reads
	s.crashes += o.crashes
	s.commits += o.commits
	s.changes += o.changes
	s.leases += o.leases
	s.transfers += o.transfers
}

func randomRun(t testing.TB, seed uint64, transcript *strings.Builder) runCounters {
	c := newCluster(t, seed)
	c.transcript = transcript
	r := &randomDriver{c: c, voters: 1 + c.rng.IntN(7)}
	r.setUpCluster()
	c.history.checkQuorumOverlap = true
	c.startAll()
	for end := c.now + time.Duration(2+c.rng.IntN(12))*time.Second; c.now < end; {
		c.runFor(time.Duration(1+c.rng.IntN(150)) * time.Millisecond)
		for range 1 + c.rng.IntN(3) {
			r.generateLoad()
		}
		if c.chance(r.faultRate) {
			r.injectFault()
		}
	}
	r.heal()
	r.checkConvergence()
	s := c.history.totals
	s.commits = int(c.history.commitMax)
	s.crashes = r.crashes
	return s
}

// randomDriver generates the workload and the faults of a random run.
type randomDriver struct {
	c           *cluster
	voters      int
	faultRate   float64 // faultRate is the chance of a fault at each step.
	lastReadID  ReadID
	crashes     int
	withChanges bool // withChanges enables membership changes.

	withLeases, withPriorities, withTransfers bool

	damageTarget *host // damageTarget is the only server whose snapshot or disk may be destroyed, or nil.
}

// setUpCluster creates a random cluster. It either bootstraps itself or starts with existing logs, possibly in the
// middle of a membership change.
func (r *randomDriver) setUpCluster() {
	c := r.c
	c.timing.earlyTurnEndRate = c.rng.Float64() / 2
	c.timing.networkDelay[1] = time.Duration(1+c.rng.IntN(40)) * time.Millisecond
	c.timing.diskDelay = [2]time.Duration{0, time.Duration(1+c.rng.IntN(30)) * time.Millisecond}
	c.timing.applyDelay = time.Duration(c.rng.IntN(3)) * time.Millisecond
	c.timing.compactionLossRate = 0.5
	c.timing.fillFailureRate = c.rng.Float64() / 4
	r.faultRate = 0.05 + c.rng.Float64()/4
	r.withChanges = c.chance(0.5)
	if c.chance(0.5) {
		c.timing.cacheLag = 1 + c.rng.IntN(20)
	}
	small := c.chance(0.3)
	r.withLeases, r.withPriorities, r.withTransfers = c.chance(0.5), c.chance(0.3), c.chance(0.5)
	founders := r.voters
	count := r.voters + c.rng.IntN(2)
	preset := c.chance(0.4) || count > founders
	if preset {
		founders = 0
	}
	c.addHosts(count, founders, func(g *Config) {
		if r.withLeases {
			g.ClockDriftPPM = 1
		}
		if r.withPriorities {
			g.Priority = uint8(c.rng.IntN(3))
		}
		if small {
			g.MessageBytesMax, g.InflightBytesMax, g.InflightMessagesMax, g.UncommittedBytesMax = 300, 900, 4, 2000
		}
	})
	if preset {
		r.presetLogs(count)
		// A membership change could make the damaged server necessary for a majority.
	} else if r.voters >= 3 && !r.withChanges {
		r.damageTarget = c.hosts[c.rng.IntN(len(c.hosts))]
	}
	if every := c.rng.IntN(6); every < 3 {
		for _, h := range c.hosts {
			h.expiryInterval = int64(every) * int64(time.Second)
		}
	}
}

// presetLogs gives every server a bootstrap record and a short log. Some of the logs end with an uncommitted joint
// membership.
func (r *randomDriver) presetLogs(count int) {
	c := r.c
	var all []Member
	for id := ServerID(1); int(id) <= count; id++ {
		all = append(all, Member{ID: id, Store: storeOf(id, 1)})
	}
	some := func() Membership {
		m := Membership{}
		for _, v := range all {
			switch {
			case c.chance(0.7):
				m.Voters = append(m.Voters, v)
			default:
				m.Learners = append(m.Learners, v)
			}
		}
		if len(m.Voters) == 0 {
			m.Voters, m.Learners = all, nil
		}
		return m
	}
	old := some()
	base := []entry{{term: 1, kind: KindNoOp}, {term: 1, kind: KindCommand, body: []byte("a")}}
	change := some()
	joint := Membership{Voters: change.Voters, Outgoing: old.Voters, WantedVoters: change.Voters}
	for _, v := range all {
		if !joint.IsVoter(v.ID, v.Store) {
			joint.Learners = append(joint.Learners, v)
		}
	}
	for _, h := range c.hosts {
		h.disk.bootstrap = Birth{Membership: old, Complete: true}
		h.disk.hardState = HardState{Term: 1}
		entries := base[:c.rng.IntN(len(base)+1)]
		if c.chance(0.5) {
			entries = append(base[:2:2], entry{term: 1, kind: KindMembership, body: encodeMembership(joint)})
		}
		h.disk.log.replaceFrom(1, withChainHashes(0, entries))
	}
}

// withChainHashes returns a copy of entries with their chain hashes set. chain is the hash before the first entry.
func withChainHashes(chain uint64, entries []entry) []entry {
	out := append([]entry(nil), entries...)
	for k := range out {
		e := &out[k]
		chain = ChainNext(chain, e.term, e.kind, e.time, e.body)
		e.chain = chain
	}
	return out
}

// canTransferTo reports whether h could take over leadership from n.
func (n *Node) canTransferTo(h *host) bool {
	p := n.leadership.progressOf(h.id, h.disk.store)
	return p != nil && n.isEligibleSuccessor(p) && h.node.canCampaign()
}

// heal ends all faults.
func (r *randomDriver) heal() {
	c := r.c
	c.logf("heal")
	c.timing.lossRate, c.timing.duplicateRate, c.timing.fillFailureRate = 0, 0, 0
	c.timing.networkDelay = [2]time.Duration{time.Millisecond, 5 * time.Millisecond}
	c.timing.diskDelay = [2]time.Duration{0, 5 * time.Millisecond}
	clear(c.net.cutLinks)
	for _, h := range c.hosts {
		h.pausedUntil, h.timerDelay, h.hungUntil = min(h.pausedUntil, c.now), 0, min(h.hungUntil, c.now)
		if h.node == nil {
			h.start()
		}
		h.node.SetFull(c.now, false)
	}
}

// checkConvergence verifies that the cluster recovers after the faults have ended.
func (r *randomDriver) checkConvergence() {
	c := r.c
	c.runUntil(10*electionTimeout, "a leader with a committed no-op", func() bool {
		l := c.leader()
		return l != nil && l.node.ownTermCommitted()
	})
	c.runFor(5 * electionTimeout) // Let any election that started before the faults ended finish.
	var index Index
	c.runUntil(3*electionTimeout, "a proposal is taken", func() bool {
		l := c.leader()
		if l == nil {
			return false
		}
		at, err := l.propose(1)
		if err == nil {
			index = at
			c.endTurnOf(l.id)
		}
		return err == nil
	})
	c.runUntil(6*electionTimeout, fmt.Sprintf("index %d is committed and applied by every member", index), func() bool {
		m := c.leader()
		for _, h := range c.hosts {
			if m == nil {
				return false
			}
			if h.needSnapshot && m.machine.index > h.node.snapshot.Index {
				// The server needs a snapshot that is at least as new as its damaged one.
				if meta, ok := m.takeSnapshot(); ok {
					m.reportSnapshot(meta)
					m.endTurn()
				}
			}
			if m.hasMember(h) && (h.node.commit < index || h.machine.index < index) {
				return false
			}
		}
		return true
	})
	c.runUntil(3*electionTimeout, "every member holds the same", func() bool {
		leader := c.leader()
		for _, h := range c.hosts {
			if leader == nil {
				return false
			}
			if leader.hasMember(h) && (h.machine.chain != leader.machine.chain || h.log.next() != leader.log.next()) {
				return false
			}
		}
		return true
	})
	leader := c.leader()
	for index, chain := range c.history.committed {
		if got, ok := leader.log.chainAfter(index); ok && got != chain {
			c.fail("index %d was committed and is another entry now", index)
		}
	}
	if open := c.history.undecidedReads(); len(open) > 0 {
		for _, id := range open {
			if !c.history.reads[id].lostInCrash {
				c.fail("read %d was never answered", id)
			}
		}
	}
	c.runUntil(2*leader.node.config.JoinTimeout, "no membership change is open", func() bool {
		leader = c.leader()
		if leader == nil {
			return false
		}
		at := leader.node.memberships[len(leader.node.memberships)-1]
		return !at.Membership.Changing() && at.Index <= leader.node.commit && !leader.node.leadership.repeatChangeReport && leader.node.leadership.transfer == nil
	})
	if r.withPriorities {
		c.runFor(100 * electionTimeout) // Wait out the longest backoff, so that the preferred server can take over.
		leader = c.leader()
		for _, h := range c.hosts {
			if leader != nil && leader.node.canTransferTo(h) && h.config.Priority > leader.config.Priority {
				c.fail("server %d leads, and server %d has a higher priority", leader.id, h.id)
			}
		}
	}
	term := leader.node.hardState.Term
	c.runFor(5 * electionTimeout)
	if leader.node.role != RoleLeader || leader.node.hardState.Term != term {
		c.fail("an election in a healthy cluster")
	}
}
