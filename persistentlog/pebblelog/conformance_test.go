package pebblelog

import (
	"errors"
	"io"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/pebblefence"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/logtest"
)

func TestMain(m *testing.M) {
	// Pebble keeps one goroutine for the whole process, and a finalizer stops the cache's goroutine.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/cockroachdb/pebble/v2/vfs.(*diskHealthCheckingFS).startTickerLocked.func1"))
}

var (
	testIdentity       = storetest.Identity
	newWriter          = storetest.NewWriter
	commandBlock       = storetest.Commands
	errDisk            = storetest.ErrDisk
	serializedInjector = storetest.SerializedInjector
)

const testDir = storetest.Dir

// testOptions minimizes the memory of a store, because a test may open hundreds.
func testOptions(f vfs.FS) Options {
	return Options{FS: f, MemtableBytes: 1 << 20, CacheBytes: 1 << 20}
}

var formattedTemplate = sync.OnceValues(func() (*vfs.MemFS, error) {
	mem := vfs.NewCrashableMem()
	return mem, Format(testDir, testIdentity, testOptions(mem))
})

// memStore is a logtest.Store on an in-memory disk whose files a test can modify.
type memStore struct{ *storetest.Store }

func newMemStore() (logtest.Store, error) {
	mem, err := formattedTemplate()
	if err != nil {
		return nil, err
	}
	return memStore{storetest.New(mem, openLogOn)}, nil
}

func openLogOn(f vfs.FS) (persistentlog.PersistentLog, error) { return Open(testDir, testOptions(f)) }

// Damage corrupts or truncates the write-ahead log, which holds all data of a small store, or deletes a record from the
// database.
func (s memStore) Damage(kind logtest.Damage, seed uint64) (bool, error) {
	rng := rand.New(rand.NewPCG(seed, 2))
	switch kind {
	case logtest.FlippedBit:
		return true, editWAL(s.Mem, func(b []byte) []byte {
			b[rng.IntN(len(b))] ^= 1 << rng.IntN(8)
			return b
		})
	case logtest.LostTail:
		return true, editWAL(s.Mem, func(b []byte) []byte { return b[:rng.IntN(len(b))] })
	case logtest.LostRecord:
		return true, removeRecord(s.Mem, rng)
	}
	return false, nil
}

// editWAL replaces the contents of the newest write-ahead log file with the result of edit.
func editWAL(f vfs.FS, edit func([]byte) []byte) error {
	dir := f.PathJoin(testDir, pebbleDirName)
	name, _, err := newestWAL(f, dir)
	if err != nil {
		return err
	}
	return editFile(f, dir, name, edit)
}

func editFile(f vfs.FS, dir, name string, edit func([]byte) []byte) error {
	file, err := f.Open(f.PathJoin(dir, name))
	if err != nil {
		return err
	}
	b, err := io.ReadAll(file)
	if err := errors.Join(err, file.Close()); err != nil {
		return err
	}
	return storedir.WriteFile(f, dir, name, edit(b))
}

func removeRecord(f vfs.FS, rng *rand.Rand) error {
	options := testOptions(f).withDefaults()
	db, err := pebble.Open(f.PathJoin(testDir, pebbleDirName), options.pebbleOptions(f, pebblefence.New(storeKind, options.Logger)))
	if err != nil {
		return err
	}
	it, err := db.NewIter(nil)
	if err != nil {
		return errors.Join(err, db.Close())
	}
	var keys [][]byte
	for valid := it.First(); valid; valid = it.Next() {
		keys = append(keys, append([]byte(nil), it.Key()...))
	}
	if err := it.Close(); err != nil {
		return errors.Join(err, db.Close())
	}
	err = db.Delete(keys[rng.IntN(len(keys))], pebble.Sync)
	return errors.Join(err, db.Close())
}

func TestPebbleLogPassesTheConformanceSuite(t *testing.T) {
	slowtest.Mark(t)
	logtest.Subtests(t, newMemStore)
}

func mustOpen(t testing.TB, mem vfs.FS) *Log {
	t.Helper()
	l, err := Open(testDir, testOptions(mem))
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() }) // A second Close does nothing.
	return l
}

// newFormattedDisk returns a private in-memory disk that contains an empty store.
func newFormattedDisk(t testing.TB) *vfs.MemFS {
	t.Helper()
	mem, err := formattedTemplate()
	require.NoError(t, err)
	return mem.CrashClone(vfs.CrashCloneCfg{})
}
