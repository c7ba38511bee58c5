// Package storetest provides test helpers for directory-based logs: an in-memory disk that simulates power failures and
// I/O errors, and random operation sequences that track the expected state of each group. It imports no log
// implementation.
package storetest

import (
	"errors"
	"math/rand/v2"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Identity is the identity that test stores are formatted with.
var Identity = persistentlog.Identity{
	Cluster: raft.ClusterID{0xc1, 15: 1}, Server: 7, Store: raft.StoreID{0x57, 15: 2},
}

// Dir is the directory of a test store.
const Dir = "/data/store"

// Store is a logtest.Store on an in-memory disk that can simulate power failures, I/O errors and data corruption.
type Store struct {
	// Mem is the disk.
	Mem  *vfs.MemFS
	open func(vfs.FS) (persistentlog.PersistentLog, error)
	log  persistentlog.PersistentLog
	hook func(errorfs.Op) error // called with mu held before every file system call
	mu   sync.Mutex
}

// New returns a Store that uses a copy of the formatted disk mem. open opens the log on a given file system.
func New(mem *vfs.MemFS, open func(vfs.FS) (persistentlog.PersistentLog, error)) *Store {
	return &Store{Mem: mem.CrashClone(vfs.CrashCloneCfg{}), open: open}
}

// Identity returns the identity that the store was formatted with.
func (s *Store) Identity() persistentlog.Identity { return Identity }

// Open opens the log.
func (s *Store) Open() (persistentlog.PersistentLog, error) {
	s.setHook(nil)
	f := errorfs.Wrap(s.Mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.hook != nil {
			return s.hook(op)
		}
		return nil
	}))
	log, err := s.open(f)
	if err != nil {
		return nil, err
	}
	s.log = log
	return log, nil
}

func (s *Store) setHook(hook func(errorfs.Op) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hook = hook
}

// Crash switches to a copy of the disk that contains only synced data. The old log is closed on the old disk to avoid
// leaking its resources.
func (s *Store) Crash() error { return s.crashTo(s.Mem.CrashClone(vfs.CrashCloneCfg{})) }

func (s *Store) crashTo(mem *vfs.MemFS) error {
	s.setHook(nil)
	err := s.log.Close()
	s.Mem = mem
	return err
}

// CrashInSave simulates a crash during a Save. It captures the disk before one of the save's file system calls, or
// after the last call, and keeps a random subset of the unsynced data.
func (s *Store) CrashInSave(updates []persistentlog.Update, seed uint64) error {
	rng := rand.New(rand.NewPCG(seed, 1))
	cfg := vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng}
	var left *vfs.MemFS
	at := rng.IntN(4)
	s.setHook(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() != errorfs.OpIsWrite || left != nil {
			return nil
		}
		at--
		if at < 0 {
			left = s.Mem.CrashClone(cfg)
		}
		return nil
	})
	if err := s.log.Save(updates); err != nil {
		return err
	}
	s.setHook(nil)
	if left == nil {
		left = s.Mem.CrashClone(cfg)
	}
	return s.crashTo(left)
}

// ErrDisk is the error returned by a simulated disk failure.
var ErrDisk = errors.New("simulated disk failure")

// FailNextSave makes all subsequent syncs fail.
func (s *Store) FailNextSave() error {
	s.setHook(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSync {
			return ErrDisk
		}
		return nil
	})
	return nil
}

// SerializedInjector returns an Injector that serializes calls to inject, so inject need not be safe for concurrent
// use.
func SerializedInjector(inject func(errorfs.Op) error) errorfs.Injector {
	var mu sync.Mutex
	return errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		return inject(op)
	})
}
