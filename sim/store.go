package sim

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/persistentlog/vfsdir"
	"github.com/oarlock/oarlock/raft"
)

// store is what of a server outlives its processes: a disk with the files of its snapshots, and a log, which is in memory
// and knows what a crash leaves of it, or stands in segments on that same disk, byte by byte.
type store struct {
	w             *world
	identity      persistentlog.Identity
	disk          *disk
	memoryLog     *memlog.Log // nil: the log is on the disk
	salts         *rand.ChaCha8
	machineStores []*machineStore // of the machines of each group; none: they have no storage

	segmentLog *seglog.Log // of the process that has it open
	files      *persistentlog.Files
}

// The directories of a store.
const (
	logDir       = "log"
	segmentsDir  = "segments" // in logDir
	snapshotsDir = "snapshots"
)

// formatStore makes a new, empty store.
func (w *world) formatStore(identity persistentlog.Identity) *store {
	s := &store{w: w, identity: identity, disk: newDisk()}
	for range w.plan.Groups {
		if w.plan.Durable {
			s.machineStores = append(s.machineStores, newMachineStore(w.diskRand))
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
		SegmentBytes: 64 << 10, FS: s.disk, Random: s.salts, Now: func() time.Time { return time.Unix(0, int64(s.w.now)) },
	}
}

// open is what a process does with it first.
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

// log is the open log.
func (s *store) log() persistentlog.PersistentLog {
	if s.memoryLog != nil {
		return memLog{s.memoryLog, s.disk}
	}
	return s.segmentLog
}

// memLog is a log in memory of which a disk knows when it is read.
type memLog struct {
	*memlog.Log
	d *disk
}

// Blocks implements persistentlog.PersistentLog.
func (l memLog) Blocks(group raft.GroupID, from, to raft.Index, maxBytes int) ([]raft.Block, error) {
	l.d.readCalls++
	return l.Log.Blocks(group, from, to, maxBytes)
}

// sync ends a call of Save: only now is what was written durable, if nothing has gone wrong since. A log in segments has
// synced before its Save returned.
func (s *store) sync() error {
	switch {
	case s.memoryLog == nil:
		return nil
	case s.disk.fakesSyncs:
		s.disk.fakedSyncs++
	default:
		s.memoryLog.Sync()
	}
	return s.memoryLog.Save(nil) // which fails if something has fenced the log before it was synced
}

// crash loses power: what was not synced is gone in part.
func (s *store) crash() *store {
	c := &store{w: s.w, identity: s.identity, disk: s.disk.crash(s.w.diskRand), salts: s.salts}
	for _, v := range s.machineStores {
		c.machineStores = append(c.machineStores, v.crash())
	}
	if s.memoryLog != nil {
		if s.disk.fakedSyncs > 0 && !c.disk.lostFakedSyncs {
			s.memoryLog.Sync() // it has told the truth after all
		}
		c.memoryLog = s.memoryLog.CrashCopy(s.w.diskRand.Uint64())
	}
	return c
}

// kill ends the process that has the store open. The system that its disk belongs to goes on.
func (s *store) kill() *store {
	c := &store{w: s.w, identity: s.identity, disk: s.disk, salts: s.salts}
	full := c.disk.full
	c.disk.clearFaults()
	c.disk.full = full
	for _, v := range s.machineStores {
		c.machineStores = append(c.machineStores, v.crash())
	}
	return c
}

// hasFailedWrite reports whether a write has failed, which the log may still be about to tell.
func (s *store) hasFailedWrite() bool {
	return s.disk.mutationFailed || s.memoryLog != nil && s.memoryLog.Save(nil) != nil
}

// lostPower reports whether the power has gone in the middle of something.
func (s *store) lostPower() bool { return s.disk.afterPowerCut != nil }

// injectLogError has a call of the log fail: the n-th of its kind or, on a disk, the n-th change or read.
func (s *store) injectLogError(f *Fault) {
	switch {
	case s.memoryLog != nil:
		s.memoryLog.Fail(memCalls[f.Kind], f.N, errDisk)
	case f.Kind == FaultReadError:
		s.disk.readFailCountdown = f.N
	default:
		if s.disk.failAt(f.N, f.failsOnce()); f.failsOnce() && f.N%2 == 1 {
			s.disk.failAt(0, false)
			s.disk.syncFailCountdown, s.disk.syncFailSuffix, s.disk.rand = f.N, ".segment", s.w.diskRand
		}
		if f.X < 0.25 { // and the power goes soon after, for those who went on
			s.disk.countdownAfterFailure, s.disk.rand = 1+s.w.diskRand.IntN(8), s.w.diskRand
		}
	}
}

var memCalls = map[FaultKind]memlog.Call{
	FaultSaveError: memlog.CallSave, FaultCompactError: memlog.CallCompact, FaultReadError: memlog.CallBlocks,
}

// clearFaults ends what was to fail.
func (s *store) clearFaults() {
	s.disk.clearFaults()
	if s.memoryLog != nil {
		for _, call := range [...]memlog.Call{memlog.CallSave, memlog.CallCompact, memlog.CallBlocks} {
			s.memoryLog.Fail(call, 0, nil)
		}
	}
}

var errDecayed = fmt.Errorf("%w: simulated bit rot", persistentlog.ErrDamaged)

// corruptLog damages something that was promised to be kept, and reports whether there was anything. In segments that is a bit
// somewhere, which may have been of no use any more.
func (s *store) corruptLog() bool {
	if s.memoryLog != nil {
		s.memoryLog.Fail(memlog.CallBlocks, 1, errDecayed)
		return true
	}
	names := s.filesIn(logDir + "/" + segmentsDir)
	return len(names) > 0 && s.disk.flipBit(names[s.w.diskRand.IntN(len(names))], s.w.diskRand)
}

// segmentsNode is the directory of a log's segments.
func (s *store) segmentsNode() *inode {
	n, err := s.disk.find(logDir + "/" + segmentsDir)
	if err != nil {
		s.w.fail(checkStart, "a store has no segments: %v", err)
		return newDisk().root
	}
	return n
}

// setFull says whether nothing more fits on the disk. A log in memory has no size; its next save fails.
func (s *store) setFull(is bool) {
	s.disk.full = is
	if s.memoryLog != nil && is {
		s.memoryLog.Fail(memlog.CallSave, 1, errFull)
	}
}

// injectStartError makes a start fail that is to fail, and returns why it and the life after it may.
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

// filesIn returns the names of the files in one of the directories.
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
