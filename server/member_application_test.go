package server_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

var identitySeeds = flag.Uint64("identity.seeds", 4, "the number of seeds in the random tests of names and histories")

// program describes what a test starts on a store.
type program struct {
	name   string
	former []string
	old    bool // a release that knows neither names nor histories
}

type namedLedger struct {
	ledger
	program program
}

func (l *namedLedger) Application() (name, version string) { return l.program.name, "7" }
func (l *namedLedger) FormerNames() []string               { return l.program.former }

// releasedTransport removes what the protocol of the releases lacks, in both directions.
type releasedTransport struct{ transport.Transport }

type releasedHandler struct{ transport.Handler }

func asReleased(messages []raft.Message) (kept []raft.Message) {
	for _, m := range messages {
		m.History, m.Application = 0, ""
		if m.Type != raft.MessageNotice {
			kept = append(kept, m)
		}
	}
	return kept
}

func (r releasedTransport) Send(m []raft.Message) { r.Transport.Send(asReleased(m)) }
func (r releasedTransport) Start(h transport.Handler) error {
	return r.Transport.Start(releasedHandler{h})
}
func (r releasedHandler) Receive(m []raft.Message) { r.Handler.Receive(asReleased(m)) }

// namedCluster is a cluster in which each start selects a program.
type namedCluster struct {
	*cluster
	programs map[raft.ServerID]program
	latest   transport.Transport // the transport of the latest start
}

func newNamedCluster(t *testing.T, n int) *namedCluster {
	c := &namedCluster{cluster: newCluster(t, n), programs: make(map[raft.ServerID]program)}
	c.machine = func(m *member) statemachine.StateMachine { return &namedLedger{program: c.programs[m.id]} }
	c.options = func(o *server.Options) {
		c.latest = o.Transport
		if o.Group.StateMachine.(*namedLedger).program.old {
			o.Transport, o.Snapshots = releasedTransport{o.Transport}, struct{ persistentlog.Snapshots }{o.Snapshots}
		}
	}
	return c
}

// run restarts a server with a program. If that fails, the server stays stopped.
func (c *namedCluster) run(m *member, p program) error {
	m.stop()
	c.programs[m.id] = p
	err := m.open()
	if err != nil {
		require.NoError(c.t, errors.Join(c.latest.Close(), m.files.Close()))
	}
	return err
}

func (c *namedCluster) runAll(p program) {
	for _, m := range c.members {
		require.NoError(c.t, c.run(m, p))
	}
	time.Sleep(settleTime)
}

// settleTime is enough for several elections, and for the report of an ended conflict to expire.
const settleTime = 5 * time.Second

const notRecorded = "(not recorded)"

// recorded returns the name in a server's store.
func (m *member) recorded() string {
	files := m.files
	if m.server == nil {
		var err error
		files, err = persistentlog.OpenFiles(m.dir, persistentlog.FilesOptions{})
		require.NoError(m.cluster.t, err)
		defer func() { require.NoError(m.cluster.t, files.Close()) }()
	}
	record, err := appname.Read(files, group)
	require.NoError(m.cluster.t, err)
	if record == nil {
		return notRecorded
	}
	return record.Name
}

func (p program) mayUse(name string) bool {
	return p.old || name == notRecorded || name == p.name || slices.Contains(p.former, name) || name == "" && p.name != "oarlock kv"
}

// match is the oracle for two running servers.
func (c *namedCluster) match(a, b *member) bool {
	admits := func(m *member, name string) bool {
		if recorded := m.recorded(); recorded != notRecorded {
			return name == recorded || name == c.programs[m.id].name
		}
		return c.programs[m.id].mayUse(name)
	}
	pa, pb := c.programs[a.id], c.programs[b.id]
	return pa.old || pb.old || admits(a, pb.name) || admits(b, pa.name)
}

func (c *namedCluster) running() []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return m.server == nil })
}

func (c *namedCluster) currentLeader() *member {
	for _, m := range c.running() {
		if m.status().Role == raft.RoleLeader {
			return m
		}
	}
	return nil
}

func (c *namedCluster) records() map[*member]string {
	all := make(map[*member]string)
	for _, m := range c.members {
		all[m] = m.recorded()
	}
	return all
}

// verifyRecords checks that a store has recorded a name only for a good reason, and has done so if there was one.
func (c *namedCluster) verifyRecords(before map[*member]string) {
	first := c.programs[c.members[0].id]
	unanimous := !slices.ContainsFunc(c.members, func(m *member) bool {
		return m.server == nil || c.programs[m.id].old || c.programs[m.id].name != first.name
	})
	for m, now := range c.records() {
		if unanimous {
			require.Equal(c.t, first.name, now, "server %d, although all members report the name", m.id)
		} else if now != before[m] {
			require.True(c.t, slices.ContainsFunc(c.members, func(o *member) bool { return before[o] == now }),
				"server %d is the first to record %q, although not all members report it", m.id, now)
			require.True(c.t, c.programs[m.id].mayUse(now))
		}
	}
}

// verifyAdmission checks that exactly the matching servers follow the leader, and that both sides report the others.
func (c *namedCluster) verifyAdmission() {
	running, leader := c.running(), c.currentLeader()
	allMatch := !slices.ContainsFunc(running, func(a *member) bool {
		return slices.ContainsFunc(running, func(b *member) bool { return !c.match(a, b) })
	})
	if allMatch {
		require.Equal(c.t, len(running) >= 2, leader != nil)
		for _, m := range running {
			require.NotContains(c.t, fmt.Sprint(m.server.Status().Troubles), "exchange no messages")
			require.NotContains(c.t, m.status().Refusal, "not admitted")
		}
	}
	if leader == nil {
		return
	}
	_, err := leader.server.Propose(c.t.Context(), group, []byte("x"))
	require.NoError(c.t, err)
	time.Sleep(time.Second)
	for _, m := range running {
		matches := c.match(m, leader)
		require.Equal(c.t, matches, m.status().Applied == leader.status().Applied, "server %d", m.id)
		if matches {
			continue
		}
		require.Contains(c.t, m.status().Refusal, "not admitted")
		for _, side := range []*member{m, leader} {
			troubles := fmt.Sprint(side.server.Status().Troubles)
			require.Contains(c.t, troubles, appname.Describe(c.programs[m.id].name))
			require.Contains(c.t, troubles, appname.Describe(c.programs[leader.id].name))
		}
	}
}

// restart starts a program on an existing store, and checks that the store refuses exactly the wrong ones.
func (c *namedCluster) restart(m *member, p program) {
	m.stop()
	recorded := m.recorded()
	stored, err := m.log.Load(group)
	require.NoError(c.t, err)
	err = c.run(m, p)
	if p.mayUse(recorded) {
		require.NoError(c.t, err)
	} else {
		require.ErrorContains(c.t, err, appname.Describe(recorded))
		require.ErrorContains(c.t, err, appname.Describe(p.name))
	}
	time.Sleep(settleTime)
	if m.server == nil || !slices.ContainsFunc(c.running(), func(o *member) bool { return o != m && c.match(m, o) }) {
		after, err := m.log.Load(group)
		require.NoError(c.t, err)
		require.Equal(c.t, stored, after, "server %d has changed its log", m.id)
		require.Equal(c.t, recorded, m.recorded())
	}
}

// replaceDisk gives a follower an empty store. If the leader refuses p, the leader's program takes its place.
func (c *namedCluster) replaceDisk(leader, lost *member, p program, store raft.StoreID) {
	lost.stop()
	c.members = slices.DeleteFunc(c.members, func(m *member) bool { return m == lost })
	m := c.addEmptyMember(lost.id, store)
	m.joins = true
	change := addVoter(m)
	change.Kind = raft.ChangeReplace
	for _, p := range []program{p, c.programs[leader.id]} {
		require.NoError(c.t, c.run(m, p))
		time.Sleep(settleTime)
		matches := c.match(m, leader)
		_, err := leader.server.ChangeMembership(c.t.Context(), group, raft.MembershipChange{Changes: []raft.Change{change}})
		if matches {
			require.NoError(c.t, err)
			break
		}
		require.ErrorIs(c.t, err, server.ErrChangeAborted)
		require.ErrorContains(c.t, err, "it runs "+appname.Describe(p.name))
		require.False(c.t, m.status().Born)
		require.Equal(c.t, notRecorded, m.recorded())
	}
	time.Sleep(settleTime)
}

func TestRandomProgramsAreAdmittedAndRecordedByTheRules(t *testing.T) {
	slowtest.Mark(t)
	names := []string{"", "shop", "market", "oarlock kv"}
	for seed := range *identitySeeds {
		inBubble(t, func(t *testing.T) {
			t.Log("seed", seed)
			random := rand.New(rand.NewPCG(seed, 59))
			c := newNamedCluster(t, 3)
			goal := program{name: names[seed%4], old: seed%3 == 0} // Most starts are a step of a rolling change to goal.
			c.runAll(goal)
			for step := range 25 {
				p := program{name: names[random.IntN(4)], old: random.IntN(6) == 0}
				if random.IntN(2) == 0 {
					p.former = []string{goal.name}
				}
				if step%8 == 4 {
					goal = p
				} else if random.IntN(3) > 0 {
					p = goal
				}
				before, m, leader := c.records(), c.members[random.IntN(3)], c.currentLeader()
				t.Logf("server %d runs %+v", m.id, p)
				spare := func(o *member) bool { return o != m && (o.server == nil || !c.match(o, leader)) }
				if random.IntN(3) == 0 && leader != nil && leader != m && !slices.ContainsFunc(c.members, spare) {
					c.replaceDisk(leader, m, p, raft.StoreID{9, byte(step)})
					before[c.members[2]] = notRecorded
					delete(before, m)
				} else {
					c.restart(m, p)
				}
				c.verifyRecords(before)
				c.verifyAdmission()
			}
			c.runAll(program{name: "last", former: names})
			c.verifyRecords(nil)
			c.verifyAdmission()
		})
	}
}

func TestWrongProgramOnAStoreWithoutARecordGivesNoReadAndNoSnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newNamedCluster(t, 3)
		c.runAll(program{name: "shop", old: true})
		for range 10 {
			c.propose("order")
		}
		wrong := c.members[2]
		wrong.stop()
		for _, m := range c.members[:2] {
			require.NoError(t, c.run(m, program{name: "shop"}))
		}
		c.options = func(o *server.Options) { o.Group.SnapshotLogBytes = 1 }
		require.NoError(t, c.run(wrong, program{name: "oarlock kv"}))
		time.Sleep(settleTime)
		require.NotZero(t, wrong.status().Commands, "the test needs a program that has executed the log")
		require.ErrorContains(t, wrong.server.TakeSnapshot(t.Context(), group), "wrong program")
		_, err := wrong.server.Query(t.Context(), group, nil, server.Consistency{Level: raft.Stale})
		require.ErrorContains(t, err, "wrong program")
		snapshots, err := wrong.files.List(group)
		require.NoError(t, err)
		require.Empty(t, snapshots)
	})
}

func TestDamagedNameIsRecordedAgain(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newNamedCluster(t, 3)
		c.runAll(program{name: "shop"})
		m := c.members[0]
		files, err := filepath.Glob(filepath.Join(m.dir, "*", "application-*"))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(files[0], []byte("damaged"), 0o600))
		require.NoError(t, c.run(m, program{name: "shop"}))
		time.Sleep(settleTime)
		require.Equal(t, "shop", m.recorded())
		require.Empty(t, m.server.Status().Troubles)
	})
}

func TestBackupsCarryTheNameIntoTheRestoredStore(t *testing.T) {
	for _, source := range []program{{name: "shop"}, {name: ""}, {name: "shop", old: true}} {
		inBubble(t, func(t *testing.T) {
			c := newNamedCluster(t, 1)
			c.runAll(source)
			c.propose("order")
			var salvaged bytes.Buffer
			_, err := server.Salvage(c.members[0].log, c.members[0].files, group, &salvaged)
			require.NoError(t, err)
			backups, want := [][]byte{salvaged.Bytes()}, notRecorded
			if !source.old {
				backups, want = append(backups, c.members[0].takeBackup(false)), source.name
			}
			for _, taken := range backups {
				info, err := backup.Check(bytes.NewReader(taken))
				require.NoError(t, err)
				require.Equal(t, want == "", info.Unnamed)
				require.Equal(t, source.old, info.Version == "")
				restored := newNamedCluster(t, 1)
				m := restored.members[0]
				require.NoError(t, m.restore(taken, 0))
				require.Equal(t, want, m.recorded())
				require.Equal(t, source.old, restored.run(m, program{name: "oarlock kv"}) == nil)
			}
		})
	}
}

func TestEachGroupHasItsOwnName(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newNamedCluster(t, 1)
		m := c.members[0]
		open := func(name string) error {
			return m.server.OpenGroup(server.GroupOptions{
				ID: 2, StateMachine: &namedLedger{program: program{name: name}}, Founders: c.initialMembers(),
			})
		}
		c.runAll(program{name: "shop"})
		require.NoError(t, open("queue"))
		time.Sleep(settleTime)
		c.runAll(program{name: "shop"})
		require.ErrorContains(t, open("shop"), `the store belongs to the application "queue"`)
		require.NoError(t, open("queue"))
	})
}
