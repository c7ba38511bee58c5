package server_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// tillProgram is a release of a till.
type tillProgram struct {
	dropsTips  bool
	isPlain    bool   // the till has a plain hash, so a difference stops it
	hasTables  bool   // the sales count as rows
	surcharge  int    // changes the command, without a new version
	extra      string // an additional schema item
	unstorable bool   // the till finds a problem when it writes its state after a sale
	garbles    bool   // the till has a problem with a call
	advice     string
	attributes uint64
	unhashed   string        // a part that the hash leaves out
	release    int           // changes only the build
	levelMax   uint64        // the highest level, as in an earlier release; 0 is today's
	noSnapshot *atomic.Bool  // while it is true, Snapshot fails
	slowness   time.Duration // how long a hash or a capture takes
}

func (p tillProgram) runOn(c *cluster) {
	c.machine = func(*member) statemachine.StateMachine { return &till{tillProgram: p} }
}

func (p tillProgram) build() uint64 { return uint64(crc32.ChecksumIEEE(fmt.Append(nil, p))) }

type tillState struct{ Sales, Tips int }

func (s tillState) hash() uint64 { return 1<<63 | uint64(s.Sales)<<32 | uint64(s.Tips) }

// till is a state machine that behaves like a typed layer. Each command adds one sale and one tip.
type till struct {
	tillProgram
	state    tillState
	active   []string
	executed atomic.Int64 // the number of commands since the start
	failed   atomic.Bool

	level       uint64
	activatedAt atomic.Uint64 // the level at the latest change of the schema
}

func (m *till) Apply(statemachine.Entry) []byte {
	m.executed.Add(1)
	m.state.Sales += 1 + m.surcharge
	if !m.dropsTips {
		m.state.Tips++
	}
	return nil
}

func (m *till) Query([]byte) ([]byte, error) { return json.Marshal(m.state) }

func (m *till) Snapshot() (statemachine.Snapshot, error) {
	time.Sleep(m.slowness)
	if m.noSnapshot != nil && m.noSnapshot.Load() {
		return nil, errors.New("the drawer is stuck")
	}
	data, err := json.Marshal(m.state)
	return tillImage{ledgerImage{data}, m, m.unstorable && m.state.Sales > 0}, err
}

type tillImage struct {
	ledgerImage
	till  *till
	fails bool
}

func (i tillImage) WriteTo(w io.Writer) (int64, error) {
	i.till.failed.Store(i.fails)
	return i.ledgerImage.WriteTo(w)
}

func (m *till) Restore(r io.Reader) error {
	err := json.NewDecoder(r).Decode(&m.state)
	if m.dropsTips {
		m.state.Tips = 0
	}
	return err
}

func (m *till) StateHash() uint64 {
	time.Sleep(m.slowness)
	return m.state.hash()
}

func (m *till) Build() uint64 { return m.build() }

func (m *till) Schema() []string {
	return slices.DeleteFunc([]string{"sales", "tips", m.extra}, func(item string) bool { return item == "" || item == "tips" && m.dropsTips })
}

func (m *till) SetSchema(active statemachine.Schema) error {
	m.active, m.level = active.Items, active.Level
	return nil
}

func (m *till) ChangeSchema(next []string) error {
	if !slices.Equal(next, m.active) {
		m.activatedAt.Store(m.level)
	}
	return nil
}

func (m *till) LevelMax() uint64 { return m.levelMax }

func (*till) Inspects() bool { return true }

func (m *till) DeclaresTables() bool { return m.hasTables }

func (m *till) Inspect() statemachine.Inspection {
	found := statemachine.Inspection{AttributeHash: m.attributes}
	if m.isPlain {
		found.StateHash, found.PlainHash = m.state.hash(), m.state.hash()
	}
	if m.hasTables {
		found.FieldHashes = map[string]uint64{"sales": uint64(m.state.Sales)}
	}
	if m.dropsTips && slices.Contains(m.active, "tips") {
		found.Dropped = []string{"tips"}
	}
	if m.unhashed != "" {
		found.Unhashed = []string{m.unhashed}
	}
	if m.advice != "" {
		found.Advice = []string{m.advice}
	}
	if m.garbles {
		found.CallProblems = []string{"a receipt arrives changed"}
	}
	if m.failed.Load() {
		found.Problems = []string{"the drawer cannot be stored"}
	}
	return found
}

// tills is a cluster of tills.
type tills struct {
	*cluster
	programs map[raft.ServerID]tillProgram
	disks    map[raft.ServerID]*fakeDisk
	sales    int
}

// startTills starts a cluster at level 1 or at the highest level, whose servers take a snapshot after logBytes of entries.
func startTills(t *testing.T, n int, level uint64, logBytes int64) *tills {
	c := &tills{cluster: newCluster(t, n), programs: map[raft.ServerID]tillProgram{}, disks: map[raft.ServerID]*fakeDisk{}}
	c.machine = func(m *member) statemachine.StateMachine { return &till{tillProgram: c.programs[m.id]} }
	c.options = func(o *server.Options) {
		o.Group.InternalKeepsLevel, o.Group.SnapshotLogBytes, o.Group.SnapshotKeepBytes = level == 1, logBytes, logBytes
	}
	withFakeDisks(c.disks)(c.cluster)
	c.start()
	require.Equal(t, level, c.mustUpgrade(server.UpgradeFinalize).Level)
	return c
}

var bothLevels = []uint64{1, wire.LevelMax}

// atBothLevels runs a test in virtual time, at level 1 and at the highest level.
func atBothLevels(t *testing.T, test func(t *testing.T, level uint64)) {
	for _, level := range bothLevels {
		t.Run(fmt.Sprint("level ", level), func(t *testing.T) { inBubble(t, func(t *testing.T) { test(t, level) }) })
	}
}

func (c *tills) sell(n int) {
	for range n {
		c.propose("sale")
		c.sales++
	}
}

// restart ends a server with the given function, starts a program, and gives it time to catch up.
func (c *tills) restart(m *member, end func(*server.Server) error, program tillProgram) {
	m.stopBy(end)
	c.programs[m.id] = program
	m.start()
	c.leader()
	time.Sleep(time.Second)
}

var byClose, byKill = (*server.Server).Close, (*server.Server).CloseNow

// requireAllSales checks a server's state against the number of acknowledged commands.
func (c *tills) requireAllSales(m *member) {
	c.t.Helper()
	want := tillState{c.sales, c.sales}
	if c.programs[m.id].dropsTips {
		want.Tips = 0
	}
	answer, err := m.server.Query(c.t.Context(), group, nil)
	require.NoError(c.t, err)
	var got tillState
	require.NoError(c.t, json.Unmarshal(answer, &got))
	require.Equal(c.t, want, got, "server %d", m.id)
}

func (c *tills) check(action server.CheckAction) server.CheckResult {
	result, err := c.leader().server.Check(c.t.Context(), group, action)
	require.NoError(c.t, err)
	return result
}

func (c *tills) addServer(id raft.ServerID) *member {
	m := c.join(id, raft.StoreID{byte(id)})
	c.mustChange(addVoter(m))
	time.Sleep(time.Second)
	return m
}

func (m *member) executedSales() int { return int(m.machine.(*till).executed.Load()) }
