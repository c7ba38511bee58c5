package pebblestate

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"syscall"
	"testing"
	"testing/iotest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/items"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/statemachine"
)

var crashes = flag.Int("crashes", 100, "the number of crashes in TestEveryCrashLeavesAStateAtOrAfterTheLastSync")

// failingDisk fails every write after a number of them, as a full disk does.
type failingDisk struct {
	mu      sync.Mutex
	left    int
	removes bool // files can still be removed
}

func (d *failingDisk) String() string { return "failing disk" }

func (d *failingDisk) MaybeError(op errorfs.Op) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpFileClose && (op.Kind != errorfs.OpRemove || !d.removes) {
		d.left--
		if d.left < 0 {
			return syscall.ENOSPC
		}
	}
	return nil
}

func (d *failingDisk) failAfter(writes int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.left = min(d.left, writes)
}

// crashRun drives a machine and records every state that it may have after a crash.
type crashRun struct {
	t      *testing.T
	r      *rand.Rand
	time   int64
	states []*oracle // from the last synced state to the newest one
}

func (c *crashRun) newest() *oracle { return c.states[len(c.states)-1] }

func (c *crashRun) applyBatch(m *Machine) error {
	next := c.newest().clone()
	entries := make([]statemachine.Entry, c.r.IntN(8))
	want, got := make([][]byte, len(entries)), make([][]byte, len(entries))
	for i := range entries {
		c.time += c.r.Int64N(10)
		entries[i] = statemachine.Entry{Time: c.time, Command: randomProgram(c.r)}
		want[i] = next.apply(entries[i])
	}
	next.index++
	change := next.changeRecord(c.r)
	c.states = append(c.states, next)
	if err := m.ApplyDurable(entries, got, next.index, func() []statemachine.Record { return []statemachine.Record{change} }); err != nil {
		return err
	}
	require.Equal(c.t, want, got)
	return nil
}

// restore replaces the state with one that takes several tables and transactions to load. Half of the attempts break off.
func (c *crashRun) restore(m *Machine) error {
	next := newOracle()
	next.index, next.records["restored"] = c.newest().index+1, "yes"
	for i := range 3 {
		key := append(fmt.Append(nil, c.r.IntN(9), i), make([]byte, c.r.IntN(m.db.sizes.BatchBytes))...)
		value := make([]byte, c.r.IntN(m.db.memtableBytes))
		_, _ = rand.NewChaCha8([32]byte{key[0]}).Read(value) // Random bytes survive compression.
		next.items[string(key)] = items.Item{Key: key, Value: value, Due: c.time + 1 + c.r.Int64N(99)}
	}
	stream := next.snapshot(c.t)
	if c.r.IntN(2) == 0 {
		err := m.RestoreDurable(io.MultiReader(bytes.NewReader(stream[:len(stream)-9]), iotest.ErrReader(errBrokeOff)), next.index, nil)
		require.Error(c.t, err)
		if errors.Is(err, errBrokeOff) {
			return nil
		}
		return err
	}
	c.states = append(c.states, next)
	return m.RestoreDurable(bytes.NewReader(stream), next.index, next.recordList())
}

func requireNoStagedTables(t *testing.T, m *Machine) {
	t.Helper()
	names, err := m.db.disk.List(m.db.disk.PathJoin(testDir, databaseName))
	require.NoError(t, err)
	require.NotContains(t, fmt.Sprint(names), stagedSuffix)
}

// step makes a random call. The lower the number of choices, the more likely is one that makes the newest state durable.
func (c *crashRun) step(m *Machine, choices int) (err error) {
	before := c.newest()
	switch c.r.IntN(choices) {
	case 0, 1, 2:
		err = c.restore(m)
		if c.newest() == before {
			return err
		}
	case 3, 4, 5:
		err = m.SyncDurable(before.index)
	case 6:
		err = m.FlushDurable(before.index)
	default:
		return c.applyBatch(m)
	}
	if err == nil {
		c.states = c.states[len(c.states)-1:]
	}
	return err
}

// runUntilCrash returns the disk after a power cut or after the end of the process. The disk may have failed before.
func (c *crashRun) runUntilCrash(disk *vfs.MemFS) *vfs.MemFS {
	failing := &failingDisk{left: c.r.IntN(1000), removes: c.r.IntN(4) > 0}
	options := testOptions(errorfs.Wrap(disk, failing))
	options.sizes = diskrows.RandomSizes(c.r)
	m, err := Open(testDir, options)
	for steps := c.r.IntN(60); err == nil && steps > 0; steps-- {
		choices := 60
		if steps == 1 && c.r.IntN(4) > 0 { // The disk fails inside a call that promises durability.
			failing.failAfter(c.r.IntN(2 << c.r.IntN(6)))
			choices = 7
		}
		err = c.step(m, choices)
		if failing.removes {
			requireNoStagedTables(c.t, m)
		}
	}
	if err != nil {
		require.ErrorIs(c.t, err, syscall.ENOSPC)
		require.NotErrorIs(c.t, err, persistentlog.ErrDamaged)
	}
	after := disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50 * c.r.IntN(3), RNG: c.r})
	if m != nil {
		if err := m.Close(); err != nil {
			require.ErrorIs(c.t, err, syscall.ENOSPC)
		}
	}
	return after
}

// openWithAFailedRead starts on a disk that fails one read. That must not cost a later start any transaction.
func (c *crashRun) openWithAFailedRead(disk vfs.FS) {
	fault := new(readFault)
	fault.set(1 + c.r.IntN(120))
	m, err := Open(testDir, testOptions(errorfs.Wrap(disk, fault)))
	fault.set(0)
	if err != nil {
		require.ErrorContains(c.t, err, syscall.EIO.Error())
		return
	}
	requireClosed(c.t, m)
}

func TestEveryCrashLeavesAStateAtOrAfterTheLastSync(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	seed := testcluster.Seed(t)
	c := &crashRun{t: t, r: rand.New(rand.NewPCG(seed, 0)), states: []*oracle{newOracle()}}
	disk := vfs.NewCrashableMem()
	for range *crashes {
		disk = c.runUntilCrash(disk)
		if c.r.IntN(2) == 0 {
			c.openWithAFailedRead(disk)
		}
		m := mustOpen(t, testOptions(disk))
		index, _, err := m.Load()
		require.NoError(t, err)
		require.GreaterOrEqual(t, index, c.states[0].index, "a synced transaction was lost")
		state := c.states[index-c.states[0].index]
		state.requireHeldBy(t, m)
		requireNoStagedTables(t, m)
		c.states = []*oracle{state}
		for range 5 {
			require.NoError(t, c.applyBatch(m))
			c.newest().requireNextDue(t, m)
		}
		// Close makes everything durable, so the next run starts from a known state.
		require.NoError(t, m.Close())
		c.states = c.states[len(c.states)-1:]
	}
}

func TestKeysOfALostRestoreNeverJoinALaterState(t *testing.T) {
	disk := vfs.NewCrashableMem()
	for _, keys := range [][]string{{"a", "b"}, {"c", "d"}} {
		m := mustOpen(t, testOptions(disk))
		for _, key := range keys {
			state := newOracle()
			state.SetExpiring([]byte(key), nil, 0)
			require.NoError(t, m.RestoreDurable(bytes.NewReader(state.snapshot(t)), 0, nil))
			state.requireHeldBy(t, m)
		}
		disk = disk.CrashClone(vfs.CrashCloneCfg{})
		require.NoError(t, m.Close())
	}
}
