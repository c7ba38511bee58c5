package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// These environment variables control TestSoak. They set its duration, the seed of its plan, and a substring that
// selects kinds of faults by name.
const (
	soakVariable     = "OARLOCK_SOAK"
	soakSeedVariable = "OARLOCK_SOAK_SEED"
	soakOnlyVariable = "OARLOCK_SOAK_ONLY"
)

// With OARLOCK_SOAK=30m, this test injects network faults, process faults and admin operations into real server
// processes for that long, while clients read and write. A seed decides the order. The clients' history must be
// linearizable, and writes must resume soon after each fault has healed. The test is skipped without the variable.
func TestSoak(t *testing.T) {
	duration, err := time.ParseDuration(os.Getenv(soakVariable))
	if err != nil || duration <= 0 {
		t.Skipf("%s=5m go test ./cmd/oarlock -run TestSoak -v -timeout 0", soakVariable)
	}
	shards, callMax, kinds := soakShardCount(t), soakCallMax, soakKinds()
	if shards > 0 { // This form reports durations, but checks none.
		callMax, kinds = testTimeout, soakKinds(soakShardKinds...)
	}
	s := newSoak(t, callMax, shards)
	plan := newSoakPlan(s.seed, kinds)
	for time.Since(s.began) < duration {
		s.runFault(plan.next())
	}
	s.finish()
	if kind, worst := s.report.worstPause(); shards == 0 {
		require.Empty(t, kind, "no write was acknowledged for %s once it had healed (the aim: %s)", worst.pause, soakPauseMax)
	}
}

// This short form of TestSoak injects each kind of fault once, except the heavy kinds, and checks no durations. It does
// not run in parallel, because its servers use the default election timeouts, which other tests on a small machine
// would exceed.
func TestHistoryIsLinearizableUnderEveryKindOfFault(t *testing.T) {
	s := newSoak(t, testTimeout, 0)
	plan := newSoakPlan(s.seed, slices.DeleteFunc(soakKinds(), func(k soakKind) bool { return k.heavy }))
	for range plan.kinds {
		f := plan.next()
		f.duration /= 4
		s.runFault(f)
	}
	s.finish()
}

// soakKinds returns all kinds of faults, or those that soakOnlyVariable selects.
func soakKinds(more ...soakKind) []soakKind {
	all := slices.Concat(soakCuts, soakPackets, soakProcesses, soakMembers, soakDisks, soakCertificateKinds, more)
	only := os.Getenv(soakOnlyVariable)
	return slices.DeleteFunc(all, func(k soakKind) bool { return !strings.Contains(k.name, only) })
}

// soak is the state of one soak run: the members, the network between them, and the clients' history.
type soak struct {
	*testCluster
	seed        uint64
	shards      int           // the number of shards in soakSet, or 0 if the cluster has no catalog
	program     string        // the servers run as `program node CONFIG ID`
	callTimeout time.Duration // how long a client waits for an answer
	cluster     raft.ClusterID
	// certificates is nil in a cluster without TLS.
	certificates *soakCertificates
	began        time.Time
	net          *soakNet
	load         *soakLoad
	stopLoad     func() // stops the load
	pauses       *pauseTracker
	report       soakReport
	logs         []*logBuffer // of every process that has run
	notes        []string     // details of the current step, for the log
	// afterHealing, if set, is the cleanup that a fault needs after it has healed and writes have resumed.
	afterHealing func()
	// supervisor, if set, restarts servers that have exited unexpectedly.
	supervisor      func()
	members         []raft.ServerID
	nextID          raft.ServerID // the id for the next new server; ids are never reused
	configFileCount int           // the number of configuration files written so far
}

// seedFrom returns the seed in an environment variable, or a random one.
func seedFrom(t *testing.T, variable string) uint64 {
	seed := rand.Uint64()
	if text := os.Getenv(variable); text != "" {
		_, err := fmt.Sscan(text, &seed)
		require.NoError(t, err)
	}
	t.Logf("%s=%d", variable, seed)
	return seed
}

// newSoakCluster writes the configuration and the certificates of a cluster, and opens its proxies. It neither formats
// nor starts a server.
func newSoakCluster(t *testing.T, seed uint64, servers int, edit func(*config.Config)) *soak {
	s := &soak{seed: seed, program: binary, nextID: raft.ServerID(servers + 1)}
	s.net = newSoakNet(t, seed)
	s.net.dialServer = s.dialDirect
	s.testCluster = newTestCluster(t, servers, func(c *config.Config) {
		c.Timing = config.Default().Timing
		c.Log.SegmentBytes = 4 << 20 // small segments let a store fit on a small disk, and are replaced often
	}, edit)
	for i := range s.conf.Members {
		id := s.conf.Members[i].ID
		s.conf.Members[i] = s.placeServer(id)
		s.conf.Members[i].Founder = true
		s.members = append(s.members, id)
	}
	s.cluster = s.conf.Cluster
	if canIdentifyDialer {
		s.certificates = newSoakCertificates(t, s.cluster)
		s.conf.TLS = s.certificates.servers
	}
	s.writeConfig()
	return s
}

func newSoak(t *testing.T, callMax time.Duration, shards int) *soak {
	s := newSoakCluster(t, seedFrom(t, soakSeedVariable), 3, func(c *config.Config) {
		c.Snapshots.LogBytes, c.Snapshots.KeepBytes = 256<<10, 64<<10
		if shards > 0 { // Each shard gets few writes, and must still move by snapshot.
			c.Snapshots.LogBytes, c.Snapshots.KeepBytes = 16<<10, 4<<10
		}
	})
	s.callTimeout, s.pauses, s.shards = callMax, new(pauseTracker), shards
	s.report = soakReport{rows: make(map[string]*soakRow), skipped: make(map[string]string)}
	oarlock(t, "init", s.path).succeeds(t)
	for _, id := range s.members {
		s.start(id)
	}
	s.awaitLeader()
	if shards > 0 {
		require.NoError(t, s.createSet(soakSet, shards))
	}
	s.pauses.beginStep("nothing")
	stopStalls, err := s.pauses.measureStalls(t.TempDir())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, stopStalls()) })
	s.began = time.Now()
	s.load, s.stopLoad = s.startLoad()
	t.Cleanup(s.stopLoad)
	s.load.awaitMoreWrites()
	return s
}

func (s *soak) addNote(format string, a ...any) { s.notes = append(s.notes, fmt.Sprintf(format, a...)) }

// runFault injects one fault, heals it after its duration, and waits until all members have caught up.
func (s *soak) runFault(f soakFault) {
	s.t.Helper()
	if missing := f.kind.whyUnavailable; missing != nil {
		if why := missing(s); why != "" {
			s.report.skipped[f.kind.name] = why
			return
		}
	}
	s.notes = nil
	s.pauses.beginStep(f.String())
	if heal := f.kind.inject(s, f); heal != nil {
		sleep(s.t.Context(), f.duration)
		heal()
	}
	during := s.pauses.endFaultStep()
	for _, id := range s.members {
		s.awaitMember(id)
	}
	s.load.awaitMoreWrites()
	after := s.pauses.latestStep()
	if s.afterHealing != nil {
		s.afterHealing()
		s.afterHealing = nil
	}
	if slowest := s.load.takeSlowest(); s.shards > 0 { // One shard can stall while the others work.
		s.addNote("slowest call %s", formatMillis(slowest))
	}
	s.report.add(f, during, after)
	s.t.Logf("%7.1f s  %-44s %8s, healed %8s%s  %s",
		time.Since(s.began).Seconds(), f, formatMillis(during.pause), formatMillis(after.pause),
		stallNote(after), strings.Join(s.notes, "; "))
}

// endFaultStep ends the step of a fault and begins the step after its healing. It returns the fault's step, including a
// pause that is still in progress.
func (p *pauseTracker) endFaultStep() (during stepPause) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	during = *p.currentStep()
	during.pause = max(during.pause, now.Sub(p.lastAck))
	p.lastAck = now
	p.steps = append(p.steps, stepPause{name: "healed: " + during.name})
	return during
}

// finish stops the load, checks the clients' history against the final state, and prints the report.
func (s *soak) finish() {
	s.t.Helper()
	if s.shards > 0 {
		s.requireShardsInOrder()
	}
	s.requireCheckedAndEqual()
	s.stopLoad()
	unchecked := s.load.verify()
	s.requireEqualStates()
	calls := 0
	for _, k := range s.load.history.keys {
		calls += len(k.calls)
	}
	s.t.Logf("%d calls on %d keys, %d writes acknowledged: none lost, doubled or stale (%d keys not judged)",
		calls, len(s.load.history.keys), s.load.acked.Load(), unchecked)
	s.t.Logf("%d calls were refused, or not answered, while disks were full\n%s", s.load.refused.Load(), &s.report)
	require.Empty(s.t, s.load.failed, "every fault was shorter than a client waits, so no call may fail")
}

// awaitMember waits until a member runs, is accepted by its peers and has caught up.
func (s *soak) awaitMember(id raft.ServerID) {
	s.t.Helper()
	var leader raft.ServerID
	var at client.GroupStatus
	eventually(s.t, "the leader reports its commit index", func() (err error) {
		leader = s.awaitLeader()
		at, err = s.group(leader)
		return err
	})
	eventually(s.t, fmt.Sprintf("server %d has caught up with server %d", id, leader), func() error {
		g, err := s.group(id)
		switch {
		case err != nil && s.supervisor != nil:
			s.supervisor()
			return err
		case err != nil:
			return err
		case g.Applied < at.Commit:
			return fmt.Errorf("applied %d of %d", g.Applied, at.Commit)
		case g.Removed || g.Refusal != "":
			return fmt.Errorf("it was refused: %q", g.Refusal)
		}
		return nil
	})
}

// awaitLeader waits until one of the members is leader, and returns its id.
func (s *soak) awaitLeader() (leader raft.ServerID) {
	s.t.Helper()
	eventually(s.t, "a member leads", func() error {
		var all error
		if s.supervisor != nil {
			s.supervisor()
		}
		for _, id := range s.members {
			g, err := s.group(id)
			if err == nil && g.Role == raft.RoleLeader.String() {
				leader = id
				return nil
			}
			all = errors.Join(all, fmt.Errorf("server %d: %s, term %d, %w", id, g.Role, g.Term, err))
		}
		return all
	})
	return leader
}
