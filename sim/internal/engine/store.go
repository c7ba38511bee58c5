package engine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/store/vfsdir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
)

// store is the part of a server that outlives its processes: a disk with the snapshot files, and a log. The log is
// either in memory, where it simulates crashes itself, or in segment files on the same disk.
type store struct {
	world         *world
	identity      persistentlog.Identity
	disk          *disk
	memoryLog     *memlog.Log // nil if the log is on the disk
	salts         *rand.ChaCha8
	machineStores []*machineStore // each state machine's own storage, by group; empty unless Plan.Durable is set

	segmentLog *seglog.Log // the log on the disk, as opened by the current process
	files      *persistentlog.Files
}

// The directories of a store.
const (
	logDir       = "log"
	segmentsDir  = "segments" // a subdirectory of logDir
	snapshotsDir = "snapshots"
)

// formatStore creates a new, empty store.
func (w *world) formatStore(identity persistentlog.Identity) *store {
	s := &store{world: w, identity: identity, disk: newDisk()}
	for range w.plan.Groups {
		if w.plan.Durable {
			s.machineStores = append(s.machineStores, w.newMachineStore())
		}
	}
	if !w.plan.Segments {
		s.memoryLog = memlog.New(identity)
		return s
	}
	var seed [32]byte
	binary.BigEndian.PutUint64(seed[:], w.plan.Seed)
	copy(seed[8:], identity.Store[:])
	s.salts = rand.NewChaCha8(seed)
	if err := seglog.Format(logDir, identity, s.options()); err != nil {
		w.fail(checkStart, "cannot format a store: %v", err)
	}
	return s
}

func (s *store) options() seglog.Options {
	return seglog.Options{
		SegmentBytes: 64 << 10, FS: s.disk, Random: s.salts, Now: func() time.Time { return time.Unix(0, int64(s.world.now)) },
	}
}

// open opens the snapshot files and the log, as a starting process does.
func (s *store) open() error {
	dir, err := vfsdir.New(s.disk, snapshotsDir)
	if err != nil {
		return err
	}
	s.files, err = persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: dir, PieceBytes: 512, SyncBytes: 2048})
	switch {
	case err != nil:
	case s.memoryLog != nil:
		s.memoryLog.HoldSyncs()
		s.setFull(s.disk.full)
	default:
		s.segmentLog, err = seglog.Open(logDir, s.options())
	}
	return err
}

// log returns the open log.
func (s *store) log() persistentlog.PersistentLog {
	if s.memoryLog != nil {
		return memLog{s.memoryLog, s.disk}
	}
	return s.segmentLog
}

// memLog is an in-memory log whose reads are counted by a disk, so that disk faults can delay them.
type memLog struct {
	*memlog.Log
	disk *disk
}

// Blocks implements persistentlog.PersistentLog.
func (l memLog) Blocks(group raft.GroupID, from, to raft.Index, maxBytes int) ([]raft.Block, error) {
	l.disk.readCalls++
	return l.Log.Blocks(group, from, to, maxBytes)
}

// sync completes a call of Save on an in-memory log, and makes the writes durable unless the log has failed since. A
// segment log has already synced inside Save.
func (s *store) sync() error {
	switch {
	case s.memoryLog == nil:
		return nil
	case s.disk.fakesSyncs:
		s.disk.fakedSyncs++
	default:
		s.memoryLog.Sync()
	}
	return s.memoryLog.Save(nil) // The empty save fails if the log has failed before the sync.
}

// crash returns the store as it is after a power cut, which loses some unsynced writes.
func (s *store) crash() *store {
	c := &store{world: s.world, identity: s.identity, disk: s.disk.crash(s.world.diskRand), salts: s.salts}
	for _, v := range s.machineStores {
		c.machineStores = append(c.machineStores, v.crash())
	}
	if s.memoryLog != nil {
		if s.disk.fakedSyncs > 0 && !c.disk.lostFakedSyncs {
			s.memoryLog.Sync() // The disk kept its writes despite the faked syncs, so the log must keep them too.
		}
		c.memoryLog = s.memoryLog.CrashCopy(s.world.diskRand.Uint64())
	}
	return c
}

// kill returns the store as it is after the process was killed. The operating system keeps running, so the disk loses
// nothing.
func (s *store) kill() *store {
	c := &store{world: s.world, identity: s.identity, disk: s.disk, salts: s.salts}
	full := c.disk.full
	c.disk.clearFaults()
	c.disk.full = full
	for _, v := range s.machineStores {
		c.machineStores = append(c.machineStores, v.kill())
	}
	return c
}

// hasFailedWrite reports whether a write has failed. The log may not have reported the failure yet.
func (s *store) hasFailedWrite() bool {
	return s.disk.mutationFailed || s.memoryLog != nil && s.memoryLog.Save(nil) != nil
}

// lostPower reports whether the power has failed during a disk call.
func (s *store) lostPower() bool { return s.disk.afterPowerCut != nil }

// injectLogError makes a log call fail. For an in-memory log, that is the Nth call of the fault's kind. For a segment
// log, it is the Nth write, sync or read on the disk.
func (s *store) injectLogError(f *Fault) {
	switch {
	case s.memoryLog != nil:
		s.memoryLog.Fail(memCalls[f.Kind], f.N, errDisk)
	case f.Kind == FaultReadError:
		s.disk.readFailCountdown = f.N
	default:
		s.disk.failAt(f.N, f.failsOnce())
		if f.failsOnce() && f.N%2 == 1 {
			s.disk.failAt(0, false)
			s.disk.syncFailCountdown, s.disk.syncFailSuffix, s.disk.rand = f.N, ".segment", s.world.diskRand
		}
		if f.X < 0.25 { // A power cut follows soon, to expose code that continues after the error.
			s.disk.countdownAfterFailure, s.disk.rand = 1+s.world.diskRand.IntN(8), s.world.diskRand
		}
	}
}

var memCalls = map[FaultKind]memlog.Call{
	FaultSaveError: memlog.CallSave, FaultCompactError: memlog.CallCompact, FaultReadError: memlog.CallBlocks,
}

// clearFaults cancels all scheduled faults of the disk and the log.
func (s *store) clearFaults() {
	s.disk.clearFaults()
	if s.memoryLog != nil {
		for _, call := range [...]memlog.Call{memlog.CallSave, memlog.CallCompact, memlog.CallBlocks} {
			s.memoryLog.Fail(call, 0, nil)
		}
	}
}

var errBitRot = fmt.Errorf("%w: simulated bit rot", persistentlog.ErrDamaged)

// corruptLog damages durable log data, and reports whether there was any. In a segment log it flips a random bit, which
// may belong to data that is no longer needed.
func (s *store) corruptLog() bool {
	if s.memoryLog != nil {
		s.memoryLog.Fail(memlog.CallBlocks, 1, errBitRot)
		return true
	}
	names := s.filesIn(logDir + "/" + segmentsDir)
	return len(names) > 0 && s.disk.flipBit(names[s.world.diskRand.IntN(len(names))], s.world.diskRand)
}

// segmentsNode returns the directory that holds the log's segments.
func (s *store) segmentsNode() *inode {
	n, err := s.disk.find(logDir + "/" + segmentsDir)
	if err != nil {
		s.world.fail(checkStart, "a store has no segments: %v", err)
		return newDisk().root
	}
	return n
}

// setFull sets whether the disk is full. An in-memory log has no size, so its next save fails instead.
func (s *store) setFull(is bool) {
	s.disk.full = is
	if s.memoryLog != nil && is {
		s.memoryLog.Fail(memlog.CallSave, 1, errFull)
	}
}

// injectStartError makes the disk call with the given number fail once the server starts; 0 injects nothing. It returns
// the disk error that the server may then fail with, or nil.
func (s *store) injectStartError(call int, once bool) error {
	switch {
	case call > 0 && call%2 == 1:
		s.disk.readFailCountdown = call
	case call > 0:
		s.disk.failAt(call, once)
	case s.disk.full:
		return errFull
	default:
		return nil
	}
	return errDisk
}

// filesIn returns the paths of the files in a directory of the store.
func (s *store) filesIn(dir string) (names []string) {
	for _, name := range s.disk.files() {
		if strings.HasPrefix(name, dir+"/") {
			names = append(names, name)
		}
	}
	return names
}

// isDamage reports whether an error says that acknowledged data is damaged or lost.
func isDamage(err error) bool { return errors.Is(err, persistentlog.ErrDamaged) }
