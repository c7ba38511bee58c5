package server_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

var (
	releaseOne      = release{1, 1, []string{"a"}}
	releaseTwo      = release{1, 2, []string{"a", "b"}}
	releaseTwoAlone = release{2, 2, []string{"a", "b"}}
)

// forMemoryAndDurable runs a test in virtual time, once for each kind of versioned ledger.
func forMemoryAndDurable(t *testing.T, test func(t *testing.T, durable bool)) {
	for _, durable := range []bool{false, true} {
		t.Run(fmt.Sprintf("durable=%v", durable), func(t *testing.T) { inBubble(t, func(t *testing.T) { test(t, durable) }) })
	}
}

func keepLevel(c *cluster) {
	c.options = func(o *server.Options) { o.Group.InternalKeepsLevel = true }
}

// install restarts a server with another release.
func (r releases) install(m *member, next release) {
	m.stop()
	r[m.id] = next
	m.start()
}

// upgrade performs an action after the servers have had time to notice each other's restarts.
func (c *cluster) upgrade(action server.UpgradeAction) (server.UpgradeStatus, error) {
	time.Sleep(time.Second)
	return c.leader().server.Upgrade(c.t.Context(), group, action)
}

func (c *cluster) mustUpgrade(action server.UpgradeAction) server.UpgradeStatus {
	c.t.Helper()
	status, err := c.upgrade(action)
	require.NoError(c.t, err)
	return status
}

// agreedCommands returns the ledger that all running servers have.
func (c *cluster) agreedCommands() []string {
	c.t.Helper()
	c.awaitSameState()
	return ledgerOf(c.leader().machine).commands()
}

func TestVersionIsActivatedOnceTheLastMemberImplementsIt(t *testing.T) {
	forMemoryAndDurable(t, func(t *testing.T, durable bool) {
		installed := releases{0: releaseOne}
		c := newCluster(t, 3, withReleases(installed, durable)).start()
		c.propose("first")
		installed.install(c.members[0], releaseTwo)
		installed.install(c.members[1], releaseTwo)
		require.Equal(t, []server.UpgradeBlocker{{Server: 3, Reason: "its program lacks version 2"}}, c.mustUpgrade(server.UpgradeShow).Blockers)
		c.propose("mixed")
		installed.install(c.members[2], releaseTwo)
		require.EqualValues(t, 2, c.mustUpgrade(server.UpgradeShow).Version)
		c.propose("last")
		require.Equal(t, []string{"schema a", "first v1 [a]", "mixed v1 [a]", "schema a,b", "migrate 2", "last v2 [a,b]"}, c.agreedCommands())
		require.NotZero(t, c.leader().status().Snapshot, "a snapshot follows a migration")

		installed.install(c.members[0], releaseOne)
		<-c.members[0].server.Done()
		require.ErrorContains(t, c.members[0].server.Err(), "it needs version 2 of the application, but this program implements only version 1")
		c.members[0].abandon()
	})
}

// abandon closes a server that has stopped after a failure.
func (m *member) abandon() {
	m.stopBy(func(s *server.Server) error {
		_ = s.CloseNow() // the test has checked the failure
		return nil
	})
}

func TestRemovingTheLastOldMemberActivatesTheVersion(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withReleases(releases{0: releaseTwo, 3: releaseOne}, false)).start()
		c.propose("first")
		c.members[2].stop()
		status := c.mustUpgrade(server.UpgradeShow)
		require.EqualValues(t, 1, status.Version)
		require.Contains(t, status.Blockers[0].Reason, "unreachable")
		c.mustChange(removeMember(c.members[2]))
		require.EqualValues(t, 2, c.mustUpgrade(server.UpgradeShow).Version)
	})
}

func TestNewGroupStartsWithTheHighestCommonVersion(t *testing.T) {
	forMemoryAndDurable(t, func(t *testing.T, durable bool) {
		c := newCluster(t, 3, withReleases(releases{0: releaseTwoAlone, 3: {2, 3, []string{"a", "b", "c"}}}, durable)).start()
		c.propose("first")
		require.Equal(t, []string{"schema a,b", "first v2 [a,b]"}, c.agreedCommands())
	})
}

func TestGroupThatIsHeldAtLevel0IsFinalizedOnlyOnRequest(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withReleases(releases{0: releaseTwo}, false), keepLevel).start()
		require.True(t, c.mustUpgrade(server.UpgradeHold).Held)
		c.options = func(*server.Options) {}
		for _, m := range c.members {
			m.stop()
			m.start()
		}
		require.True(t, c.mustUpgrade(server.UpgradeShow).CanFinalize)
		c.propose("legacy")

		leader := c.leader()
		down := c.others(leader)[0]
		time.Sleep(10 * time.Millisecond) // its last responses arrive
		down.stop()
		_, err := leader.server.Upgrade(t.Context(), group, server.UpgradeFinalize) // the member still counts as reachable
		require.ErrorIs(t, err, server.ErrUpgrade)
		require.ErrorContains(t, err, fmt.Sprintf("server %d: it is unreachable", down.id))
		down.start()

		require.EqualValues(t, 1, c.mustUpgrade(server.UpgradeFinalize).Version, "the hold stays")
		c.propose("held")
		require.EqualValues(t, 2, c.mustUpgrade(server.UpgradeRelease).Version)
		require.Equal(t, []string{"legacy v1 []", "schema a,b", "held v1 [a,b]", "migrate 2"}, c.agreedCommands())
	})
}

func TestFinalizingWaitsForAMemberThatIsMoreDistantThanTheQuorum(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 3, 2, server.GroupOptions{InternalKeepsLevel: true})
		c.startAll()
		time.Sleep(3 * time.Second)
		leader := c.leaderOf(2)
		slow := memnet.Faults{DelayMin: 2 * time.Second, DelayMax: 2 * time.Second}
		require.NoError(t, c.net.SetFaultsBetween(c.others(leader)[0].id, leader.id, slow))
		time.Sleep(time.Minute)
		require.True(t, leader.statusOf(2).Quiet, "no response is under way")
		_, err := leader.server.Upgrade(t.Context(), 2, server.UpgradeFinalize)
		require.NoError(t, err)
	})
}

func TestVoterWithoutTheActiveVersionIsNotAdded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withReleases(releases{0: releaseTwo, 2: releaseOne}, false)).start()
		c.propose("first")
		unfit := c.join(2, raft.StoreID{2})
		_, err := c.tryChange(addVoter(unfit))
		require.ErrorIs(t, err, server.ErrChangeAborted)
		require.ErrorContains(t, err, "server 2: its program implements only version 1, but the active version is 2")
		unfit.abandon()
		c.propose("second")
	})
}

func TestNewMemberWithoutAnOldVersionStartsFromASnapshot(t *testing.T) {
	forMemoryAndDurable(t, func(t *testing.T, durable bool) {
		installed := releases{0: releaseOne, 2: releaseTwoAlone}
		c := newCluster(t, 1, withReleases(installed, durable))
		c.options = func(o *server.Options) { o.Group.SnapshotKeepBytes = 1 << 30 }
		c.start().propose("first")
		installed.install(c.members[0], releaseTwo)
		c.propose("second")
		require.EqualValues(t, 1, c.leader().status().First, "the new member is sent the entries of version 1")
		c.mustChange(addVoter(c.join(2, raft.StoreID{2})))
		require.Equal(t, []string{"schema a", "first v1 [a]", "schema a,b", "migrate 2", "second v2 [a,b]"}, c.agreedCommands())
	})
}

// The new member executes the entry that opens the session before it finds that it needs a snapshot.
func TestDurableMemberWithoutAnOldVersionKeepsTheSessionsOfItsSnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		ctx, installed := t.Context(), releases{0: releaseOne, 2: releaseTwoAlone}
		c := newCluster(t, 1, withReleases(installed, true))
		c.options = func(o *server.Options) { o.Group.SnapshotKeepBytes, o.Group.InternalKeepsLevel = 1<<30, true }
		closed, err := c.start().leader().server.OpenSession(ctx, group)
		require.NoError(t, err)
		c.propose("first")
		require.NoError(t, c.leader().server.CloseSession(ctx, group, closed))
		installed.install(c.members[0], releaseTwo)
		c.mustUpgrade(server.UpgradeFinalize)
		added := c.join(2, raft.StoreID{2})
		c.mustChange(addVoter(added))
		c.propose("second")
		want := c.agreedCommands()

		added.stop()
		added.start()
		late := server.Proposal{Group: group, Kind: raft.KindCommand, Session: closed, Sequence: 1, Floor: 1, Command: []byte("late")}
		_, err = c.leader().server.ProposeIn(ctx, late)
		require.ErrorIs(t, err, server.ErrSessionExpired)
		require.Equal(t, want, c.agreedCommands())
	})
}

func TestRollbackIsRefusedIfAMemberLacksTheVersionOfTheBackup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		installed := releases{0: releaseOne}
		c := newCluster(t, 1, withReleases(installed, false)).start()
		c.propose("first")
		taken := c.leader().takeBackup(false)
		installed.install(c.members[0], releaseTwo)
		c.mustUpgrade(server.UpgradeShow)
		newer := c.leader().takeBackup(false)
		installed.install(c.members[0], releaseTwoAlone)
		c.leader()
		_, err := c.rollBack(taken, func() {})
		require.ErrorContains(t, err, "the backup has version 1 of the application, but the program on server 1 implements only version 2")

		old := newCluster(t, 1, withReleases(releases{0: releaseOne}, false)).start()
		old.propose("first")
		_, err = old.rollBack(newer, func() {})
		require.ErrorContains(t, err, "the backup has version 2 of the application, but the group's active version is 1")
	})
}

func TestDurableMachineFinishesTheMigrationOfARollbackAfterACrash(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		installed := releases{0: releaseOne}
		c := newCluster(t, 1, withReleases(installed, true)).start()
		c.propose("kept")
		m := c.leader()
		taken := m.takeBackup(false)
		installed.install(m, releaseTwo)
		c.propose("mistake")
		at, err := c.rollBack(taken, func() {})
		require.NoError(t, err)
		m.stop()
		restore := slices.IndexFunc(m.disk.transactions, func(x ledgerTransaction) bool { return x.index == uint64(at) })
		m.disk.transactions = m.disk.transactions[:restore+1]
		m.start()
		c.propose("after")
		require.Equal(t, []string{"schema a", "kept v1 [a]", "schema a,b", "migrate 2", "after v2 [a,b]"}, c.agreedCommands())
	})
}

// upgradeOracle predicts the ledger of a cluster in which each step is followed by a pause.
type upgradeOracle struct {
	finalized, held bool
	level, version  uint64
	schema          []string
	ledger          []string
}

func (o *upgradeOracle) moveTo(version uint64, schema []string) {
	if !slices.Equal(schema, o.schema) {
		o.ledger = append(o.ledger, "schema "+strings.Join(schema, ","))
	}
	for o.schema = schema; o.version < version; {
		o.version++
		o.ledger = append(o.ledger, fmt.Sprint("migrate ", o.version))
	}
}

// schemaOf returns the schema that the installed releases lead to.
func (o *upgradeOracle) schemaOf(installed releases) (schema []string) {
	for _, item := range []string{"a", "b", "c", "d"} {
		have := 0
		for _, r := range installed {
			if slices.Contains(r.schema, item) {
				have++
			}
		}
		if have == len(installed) || have > 0 && slices.Contains(o.schema, item) {
			schema = append(schema, item)
		}
	}
	return schema
}

func (o *upgradeOracle) activate(installed releases) {
	if o.finalized && !o.held {
		o.moveTo(min(installed[1].highest, installed[2].highest, installed[3].highest), o.schemaOf(installed))
	}
}

// randomRelease returns a release that implements the active version, and often later ones.
func randomRelease(random *rand.Rand, active uint64) release {
	r := release{lowest: 1, highest: active + uint64(min(random.IntN(5), 2)), schema: []string{"a"}}
	for _, item := range []string{"b", "c", "d"} {
		if random.IntN(3) > 0 {
			r.schema = append(r.schema, item)
		}
	}
	return r
}

func TestRandomRollingUpgradesFollowTheOracle(t *testing.T) {
	slowtest.Mark(t)
	first := testcluster.Seed(t)
	for seed := first; seed < first+6; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			forMemoryAndDurable(t, func(t *testing.T, durable bool) { runRandomUpgrades(t, seed, durable) })
		})
	}
}

func runRandomUpgrades(t *testing.T, seed uint64, durable bool) {
	random := rand.New(rand.NewPCG(seed, 0))
	installed := releases{1: releaseOne, 2: releaseOne, 3: releaseOne}
	c := newCluster(t, 3, withReleases(installed, durable), keepLevel).start()
	o := &upgradeOracle{version: 1}
	var taken []byte
	var atBackup upgradeOracle
	for step := range 25 {
		command := fmt.Sprint("c", step)
		c.propose(command)
		o.ledger = append(o.ledger, fmt.Sprintf("%s v%d [%s]", command, o.version, strings.Join(o.schema, ",")))
		require.Equal(t, o.ledger, c.agreedCommands())
		switch m, choice := c.members[random.IntN(3)], random.IntN(12); {
		case choice < 6:
			m.crash(random.Uint64())
			m.disk.dropLatest(random.IntN(3))
			installed[m.id] = randomRelease(random, o.version)
			m.start()
		case choice == 6:
			require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
		case choice == 7:
			taken, atBackup = c.leader().takeBackup(false), *o
			atBackup.ledger = slices.Clone(o.ledger)
		case choice == 8 && taken != nil:
			_, err := c.rollBack(taken, func() {})
			require.NoError(t, err)
			version, schema := o.version, o.schema
			o.version, o.schema, o.ledger = atBackup.version, atBackup.schema, slices.Clone(atBackup.ledger)
			o.moveTo(version, schema)
		case choice == 10:
			c.mustUpgrade(server.UpgradeLevel2)
			if !o.finalized {
				o.moveTo(1, o.schemaOf(installed))
			}
			o.finalized, o.level = true, 2
		case !o.finalized:
			c.mustUpgrade(server.UpgradeFinalize)
			o.finalized, o.level = true, 1
			o.moveTo(1, o.schemaOf(installed))
		case o.held || choice == 9:
			o.held = !o.held
			c.mustUpgrade(map[bool]server.UpgradeAction{true: server.UpgradeHold, false: server.UpgradeRelease}[o.held])
		}
		o.activate(installed)
		status := c.mustUpgrade(server.UpgradeShow)
		require.Equal(t, []any{o.finalized, o.held, o.level, o.version}, []any{status.Finalized, status.Held, status.Level, status.Version})
	}
	require.Equal(t, o.ledger, c.agreedCommands())
}

// awaitFinalized waits until the only member of a new group has executed its upgrade entry, so that a command goes
// straight into the log.
func awaitFinalized(t *testing.T, s *server.Server, id raft.GroupID) {
	t.Helper()
	require.Eventually(t, func() bool {
		status, err := s.Upgrade(t.Context(), id, server.UpgradeShow)
		return err == nil && status.Finalized
	}, 10*time.Second, 50*time.Millisecond)
}
