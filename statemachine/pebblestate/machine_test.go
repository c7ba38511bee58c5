package pebblestate

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

func noRecords() []statemachine.Record { return nil }

func put(t *testing.T, m *Machine, index uint64, keys ...byte) {
	t.Helper()
	var program []byte
	for _, key := range keys {
		program = append(program, 4, key, 200)
	}
	require.NoError(t, m.ApplyDurable([]statemachine.Entry{{Index: index, Command: program}}, make([][]byte, 1), index, noRecords))
}

func TestMachinePassesTheConformanceSuite(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	smtest.Run(t, func() statemachine.StateMachine { return mustOpen(t, testOptions(vfs.NewCrashableMem())) }, smtest.Options{
		Command: randomProgram, Query: func(r *rand.Rand) []byte { return []byte{byte(r.IntN(32))} }, Commands: 100,
		Reopen: func(machine statemachine.StateMachine) (statemachine.StateMachine, error) {
			m := machine.(*Machine)
			disk := m.options.FS.(*vfs.MemFS).CrashClone(vfs.CrashCloneCfg{})
			require.NoError(t, m.Close())
			return Open(testDir, testOptions(disk))
		},
	})
}

func TestServerCannotUseADatabaseThatWasFilledByHand(t *testing.T) {
	options := testOptions(vfs.NewMem())
	m := mustOpen(t, options)
	errRefused := errors.New("refused")
	require.ErrorIs(t, m.Fill(func(tx *Tx) error { tx.Set([]byte("a"), nil); return errRefused }), errRefused)
	newOracle().requireHeldBy(t, m)
	require.NoError(t, m.Close()) // The comparison has loaded it.
	m = mustOpen(t, options)
	require.NoError(t, m.Fill(func(tx *Tx) error { tx.Set([]byte("b"), nil); return nil }))
	require.NoError(t, m.Close())

	m = mustOpen(t, options)
	answer, err := m.Query(nil)
	require.NoError(t, err)
	require.Equal(t, "[98] 0 0", string(answer))
	_, _, err = m.Load()
	require.ErrorContains(t, err, "was filled without a server")
	require.NoError(t, m.Close())
}

func TestFillRefusesAMachineThatANodeHasLoaded(t *testing.T) {
	m := mustOpen(t, testOptions(vfs.NewMem()))
	_, _, err := m.Load()
	require.NoError(t, err)
	require.ErrorContains(t, m.Fill(func(tx *Tx) error { tx.Set([]byte("a"), nil); return nil }), "with commands")
	newOracle().requireHeldBy(t, m)
	require.NoError(t, m.Close())
}

func TestOpenRefusesADirectoryThatIsInUseOrNotItsOwn(t *testing.T) {
	dir := t.TempDir()
	m, err := Open(filepath.Join(dir, "state"), testOptions(nil))
	require.NoError(t, err)
	_, err = Open(filepath.Join(dir, "state"), testOptions(nil))
	require.ErrorIs(t, err, persistentlog.ErrInUse)
	_, err = Open(dir, testOptions(nil))
	require.ErrorContains(t, err, `contains "state"`)
	require.NoError(t, m.Close())
}

func TestDamagedTableStopsTheReplicaEvenIfTheApplicationRecovers(t *testing.T) {
	dir := t.TempDir()
	options := testOptions(nil)
	m, err := Open(dir, options)
	require.NoError(t, err)
	put(t, m, 1, 1, 2, 3)
	require.NoError(t, m.db.Flush())
	require.NoError(t, m.Close())
	tables, err := filepath.Glob(filepath.Join(dir, databaseName, "*.sst"))
	require.NoError(t, err)
	for _, path := range tables {
		if table, err := os.ReadFile(path); len(table) > 5000 { // the table of the items
			require.NoError(t, err)
			table[100] ^= 1
			require.NoError(t, os.WriteFile(path, table, 0o600))
		}
	}

	options.Apply = func(tx *Tx, _ statemachine.Entry) []byte {
		defer func() { _ = recover() }()
		value, _ := tx.Get([]byte{1})
		return value
	}
	m, err = Open(dir, options)
	require.NoError(t, err)
	err = m.ApplyDurable(make([]statemachine.Entry, 1), make([][]byte, 1), 2, noRecords)
	require.ErrorIs(t, err, ErrDamaged)
	require.NotErrorIs(t, err, persistentlog.ErrDamaged, "a node would replace its intact log")
	require.ErrorContains(t, err, "move the directory "+dir+" away")
	require.NoError(t, m.Close())

	_, err = Open(dir, options)
	require.ErrorIs(t, err, ErrDamaged, "a restart must not hide the damage")
	require.ErrorContains(t, err, "move the directory "+dir+" away")
	require.NoError(t, os.Remove(filepath.Join(dir, damageName)))
	m, err = Open(dir, options)
	require.NoError(t, err)
	require.NoError(t, m.Close())
}

func TestItemThatContradictsTheStoredHashReachesNoSnapshot(t *testing.T) {
	m := mustOpen(t, testOptions(vfs.NewMem()))
	put(t, m, 1, 1, 2, 3)
	require.NoError(t, m.db.Set(m.tx.meta.Generation.key(nil, spaceItems, []byte{2}), []byte("\x00other"), pebble.NoSync))
	snapshot, err := m.Snapshot()
	require.NoError(t, err)
	var written bytes.Buffer
	_, err = snapshot.WriteTo(&written)
	require.ErrorIs(t, err, ErrDamaged)
	require.NoError(t, m.Close())

	other := mustOpen(t, testOptions(vfs.NewMem()))
	require.Error(t, other.RestoreDurable(&written, 1, nil))
	require.NoError(t, other.Close())
}

func TestFailedMigrationOfANewDatabaseLeavesNothing(t *testing.T) {
	options, failure := testOptions(vfs.NewMem()), errBrokeOff
	count := func(tx *Tx) { tx.Set([]byte{byte(tx.Len())}, nil) }
	options.Migrations = []func(*Tx) error{func(tx *Tx) error { count(tx); return nil }, func(tx *Tx) error { count(tx); return failure }}
	m := mustOpen(t, options)
	require.ErrorIs(t, m.Fill(func(*Tx) error { return nil }), failure)
	failure = nil
	require.NoError(t, m.Fill(func(tx *Tx) error {
		tx.Rollback() // It must keep what the migrations have written.
		require.Equal(t, []any{2, uint64(3)}, []any{tx.Len(), tx.Version()})
		return nil
	}))
	require.NoError(t, m.Close())
}

func TestCloseEndsOpenSnapshots(t *testing.T) {
	m := mustOpen(t, testOptions(vfs.NewMem()))
	snapshot, err := m.Snapshot()
	require.NoError(t, err)
	require.NoError(t, m.Close())
	_, err = snapshot.WriteTo(io.Discard)
	require.ErrorIs(t, err, errClosed)
	require.NoError(t, snapshot.Close())
	require.ErrorIs(t, m.SyncDurable(0), errClosed)
	require.NoError(t, m.Close())
}

func TestQueriesSeeAMigrationAndItsVersionTogether(t *testing.T) {
	options := testOptions(vfs.NewMem())
	options.Migrations = []func(*Tx) error{func(tx *Tx) error {
		for key, value := range tx.Scan(nil, nil) {
			tx.Set(append(key, '+'), value)
		}
		return nil
	}}
	options.Query = func(view *View, _ []byte) ([]byte, error) { return []byte{byte(view.Version()), byte(view.Len())}, nil }
	m := mustOpen(t, options)
	requireAnswer := func(version, keys byte) {
		answer, err := m.Query(nil)
		require.NoError(t, err)
		require.Equal(t, []byte{version, keys}, answer)
	}
	m.SetVersion(1)
	put(t, m, 1, 1, 2)
	require.NoError(t, m.Migrate(2, statemachine.Entry{Index: 2}))
	m.SetVersion(2)
	requireAnswer(1, 2)
	require.NoError(t, m.ApplyDurable(nil, nil, 2, noRecords))
	requireAnswer(2, 4)

	m.SetVersion(1)
	require.NoError(t, m.RestoreDurable(bytes.NewReader(newOracle().snapshot(t)), 3, nil))
	requireAnswer(1, 0)
	require.NoError(t, m.Close())
}

func TestMigrationBeyondTheBatchLimitNamesItAndChangesNothing(t *testing.T) {
	options := testOptions(vfs.NewMem())
	options.Migrations = []func(*Tx) error{func(tx *Tx) error {
		for key := range byte(9) {
			tx.Set([]byte{key}, make([]byte, 1000))
		}
		return nil
	}}
	m := mustOpen(t, options)
	m.db.batchBytesMax = 5000
	err := m.Migrate(2, statemachine.Entry{Index: 1})
	require.ErrorContains(t, err, "limit of 4 GiB")
	require.NotContains(t, err.Error(), "disk")
	m.Close()

	m = mustOpen(t, options)
	newOracle().requireHeldBy(t, m)
	require.NoError(t, m.Close())
}

func TestLoadDiscardsAnUnfinishedTransaction(t *testing.T) {
	options := testOptions(vfs.NewMem())
	options.Migrations = []func(*Tx) error{func(tx *Tx) error {
		tx.Set([]byte("half"), nil)
		return errors.New("the migration fails")
	}}
	m := mustOpen(t, options)
	m.SetVersion(1)
	put(t, m, 1, 1)
	hash := m.StateHash()
	require.Error(t, m.Migrate(2, statemachine.Entry{Index: 2}))

	_, _, err := m.Load() // The program starts another node with the same machine.
	require.NoError(t, err)
	require.NoError(t, m.ApplyDurable(nil, nil, 2, noRecords))
	require.Equal(t, hash, m.StateHash())
	require.Equal(t, 1, m.tx.Len())
	require.NoError(t, m.Close())
}

func TestFilledStateHasTheVersionOfItsBackup(t *testing.T) {
	options := testOptions(nil)
	options.Migrations = []func(*Tx) error{func(tx *Tx) error { tx.Set([]byte("migrated"), nil); return nil }}
	stored := wire.Applied{Index: 7, Term: 3, Time: 500}
	for name, c := range map[string]struct {
		prepare         func(*Machine)
		option, version uint64
		time            int64
	}{
		"new":   {func(*Machine) {}, 0, 2, 0},
		"older": {func(m *Machine) { m.SetVersion(1) }, 1, 1, 0},
		"used by a server": {func(m *Machine) {
			m.SetVersion(1)
			require.NoError(t, m.ApplyDurable(nil, nil, stored.Index, func() []statemachine.Record {
				return []statemachine.Record{{Key: []byte{'a'}, Value: wire.AppendApplied(nil, stored)}}
			}))
		}, 0, 1, stored.Time},
	} {
		options.FS = vfs.NewMem()
		m := mustOpen(t, options)
		c.prepare(m)
		require.NoError(t, m.Fill(func(tx *Tx) error {
			_, migrated := tx.Get([]byte("migrated"))
			require.Equal(t, []any{c.version, c.version == 2}, []any{tx.Version(), migrated}, name)
			return nil
		}))
		info, err := apply.BackupMachine(t.Context(), filepath.Join(t.TempDir(), "filled.backup"), m, apply.MachineBackupOptions{Version: c.option})
		require.NoError(t, err, name)
		require.Equal(t, []any{c.version, c.time}, []any{m.tx.Version(), info.Snapshot.Time}, name) // It announces its version.
		require.NoError(t, m.Close())
	}
}

// Changing these bytes makes existing databases unreadable; see docs/dev/internal-formats.md.
func TestDatabaseHasFormat1(t *testing.T) {
	m := mustOpen(t, testOptions(vfs.NewMem()))
	entry := statemachine.Entry{Index: 7, Time: 100, Command: []byte{3, 1, 99}}
	require.NoError(t, m.ApplyDurable([]statemachine.Entry{entry}, make([][]byte, 1), 7, func() []statemachine.Record {
		return []statemachine.Record{{Key: []byte{0xaa}, Value: []byte{0xbb}}}
	}))
	var stored []string
	m.tx.scanStored(gapView{}, []byte{0}, []byte{0xff}, func(key, value []byte) bool {
		stored = append(stored, fmt.Sprintf("%c %x = %x", key[0], key[1:], value))
		return true
	})
	require.Equal(t, []string{
		"d 0000000000000000000000c801 = ",
		"i 0000000001 = c801030163",
		fmt.Sprintf("m  = 00000000%016x%016x%016x%016x00", 7, 1, m.StateHash(), 0),
		"n 0000000000000000 = ",
		"n 0000000000000001 = ",
		"r 00000000aa = bb",
	}, stored)
	require.Equal(t, pebble.FormatMajorVersion(24), m.db.FormatMajorVersion())
	require.NoError(t, m.Close())
}

func TestSnapshotOfAModelIsRefusedWithItsCause(t *testing.T) {
	m := mustOpen(t, testOptions(vfs.NewCrashableMem()))
	err := m.RestoreDurable(bytes.NewBufferString("\x81\xa6Counts\x81\xa5hello\x01"), 1, nil)
	require.ErrorContains(t, err, "such as a Model with the same name")
	require.NoError(t, m.Close())
}
