package storetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Opener opens the log under test on the given file system.
type Opener func(vfs.FS) (persistentlog.PersistentLog, error)

// Torture runs a random Workload across three simulated process runs on a formatted disk. Each run crashes before a
// random file system call, keeping a random subset of the unsynced data. All acknowledged saves must survive. open
// opens the log for each run, and plain opens it for verification after a crash.
func Torture(mem *vfs.MemFS, seed uint64, open, plain Opener) error {
	mem = mem.CrashClone(vfs.CrashCloneCfg{})
	h := NewWorkload(seed)
	for run := range 3 {
		left, cfg, err := h.runUntilPowerFails(mem, seed, run, open)
		if err != nil {
			return fmt.Errorf("seed %d, process run %d: %w", seed, run, err)
		}
		mem = left.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: cfg.RNG})
		if err := h.Check(func() (persistentlog.PersistentLog, error) { return plain(left) }); err != nil {
			return fmt.Errorf("seed %d, process run %d: %w", seed, run, err)
		}
		l, err := plain(mem)
		if err == nil {
			err = h.AdoptState(l)
		}
		if err != nil {
			return fmt.Errorf("seed %d, process run %d: reopen: %w", seed, run, err)
		}
	}
	return nil
}

// runUntilPowerFails continues the workload until a simulated power failure, and returns the disk as the failure left
// it.
func (h *Workload) runUntilPowerFails(mem *vfs.MemFS, seed uint64, run int, open Opener) (left *vfs.MemFS, cfg vfs.CrashCloneCfg, err error) {
	var crashing, lost atomic.Bool
	h.Crashing = crashing.Load
	calls := h.RNG.IntN(400)
	cfg = vfs.CrashCloneCfg{UnsyncedDataPercent: h.RNG.IntN(101), RNG: rand.New(rand.NewPCG(seed, uint64(run)))}
	f := errorfs.Wrap(mem, SerializedInjector(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && !lost.Load() {
			calls--
			if calls < 0 {
				crashing.Store(true)
				left = mem.CrashClone(cfg)
				lost.Store(true)
			}
		}
		if lost.Load() && op.Kind != errorfs.OpFileClose {
			return ErrDisk // No call succeeds after the power failure.
		}
		return nil
	}))
	if l, err := open(f); err == nil {
		for !lost.Load() && err == nil {
			err = h.Step(l)
		}
		_ = l.Close() // Close fails after the power failure, and only the disk's contents matter.
		if errors.Is(err, persistentlog.ErrDamaged) {
			return nil, cfg, err
		}
	}
	if !lost.Load() {
		return nil, cfg, errors.New("the store failed although no disk failure was injected")
	}
	return left, cfg, nil
}

// RunWithFailure runs a store and makes one mutating file system call fail. at is the number of that call, counted from
// 0; if at is negative, no call fails. Later calls succeed on the disk, but the store must not acknowledge any more
// saves. If the run succeeds, end is called before Close. RunWithFailure returns the number of mutating calls.
func RunWithFailure(mem *vfs.MemFS, at int, open, plain Opener, end func(persistentlog.PersistentLog) error) (calls int, err error) {
	f := errorfs.Wrap(mem, SerializedInjector(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpFileClose && op.Kind != errorfs.OpFilePreallocate {
			calls++
			if calls-1 == at {
				return fmt.Errorf("call %d, %v %s: %w", at, op.Kind, op.Path, ErrDisk)
			}
		}
		return nil
	}))
	h := NewWorkload(99)
	l, err := open(f)
	if err == nil {
		for i := 0; i < 60 && err == nil; i++ {
			err = h.Step(l)
		}
		if err == nil {
			err = end(l)
		}
		if err != nil {
			if fenced := l.Save([]persistentlog.Update{{Group: 9, Hard: &raft.HardState{Term: 1}}}); !errors.Is(fenced, persistentlog.ErrFenced) || !errors.Is(fenced, ErrDisk) {
				return calls, fmt.Errorf("after call %d failed, Save must return an error that matches both ErrFenced and that failure, got: %w", at, fenced)
			}
		}
		err = errors.Join(err, l.Close())
	}
	if err != nil && !errors.Is(err, ErrDisk) {
		return calls, fmt.Errorf("call %d: %w", at, err)
	}
	// Every acknowledged save must exist, both on the disk as it is and after a crash.
	for _, disk := range []*vfs.MemFS{mem.CrashClone(vfs.CrashCloneCfg{}), mem} {
		if err := h.Check(func() (persistentlog.PersistentLog, error) { return plain(disk) }); err != nil {
			return calls, fmt.Errorf("after an injected failure in call %d: %w", at, err)
		}
	}
	return calls, nil
}
