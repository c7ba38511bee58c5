package storetest

import (
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
)

// TortureStore is a logtest.TortureStore on an in-memory disk.
type TortureStore struct {
	mem  *vfs.MemFS
	open Opener
	log  persistentlog.PersistentLog // nil while the log is closed

	mu                sync.Mutex
	callsUntilFault   int // the calls left until the scheduled fault
	injectFault       func(op errorfs.Op) error
	faultOccurred     bool
	diskAfterPowerCut *vfs.MemFS // the disk as the scheduled power failure left it
	disconnected      bool       // if true, no call reaches the disk
}

// NewTortureStore returns a TortureStore that uses a copy of the formatted disk mem. open opens the log on a given file
// system.
func NewTortureStore(mem *vfs.MemFS, open Opener) *TortureStore {
	return &TortureStore{mem: mem.CrashClone(vfs.CrashCloneCfg{}), open: open}
}

// Identity returns the identity that the store was formatted with.
func (v *TortureStore) Identity() persistentlog.Identity { return Identity }

// beforeCall injects the scheduled faults. It runs before every file system call.
func (v *TortureStore) beforeCall(op errorfs.Op) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if op.Kind == errorfs.OpFileClose {
		return nil
	}
	if v.injectFault != nil && !v.disconnected {
		if err := v.injectFault(op); err != nil {
			return err
		}
	}
	if v.disconnected {
		return ErrDisk
	}
	return nil
}

// Open opens the log.
func (v *TortureStore) Open() (persistentlog.PersistentLog, error) {
	log, err := v.open(errorfs.Wrap(v.mem, errorfs.InjectorFunc(v.beforeCall)))
	if err != nil {
		return nil, err
	}
	v.log = log
	return log, nil
}

// scheduleFault arranges for fault to run at the nth call of the given kind.
func (v *TortureStore) scheduleFault(n int, kind errorfs.OpReadWrite, fault func(op errorfs.Op) error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.callsUntilFault, v.faultOccurred = n, false
	v.injectFault = func(op errorfs.Op) error {
		if v.faultOccurred || op.Kind.ReadOrWrite() != kind || op.Kind == errorfs.OpFilePreallocate {
			return nil
		}
		v.callsUntilFault--
		if v.callsUntilFault >= 0 {
			return nil
		}
		v.faultOccurred = true
		return fault(op)
	}
}

// FailCall makes the nth file system call from now fail. See logtest.TortureStore.
func (v *TortureStore) FailCall(n int, reads bool) {
	kind := errorfs.OpIsWrite
	if reads {
		kind = errorfs.OpIsRead
	}
	v.scheduleFault(n, kind, func(errorfs.Op) error { return ErrDisk })
}

// CutPower schedules a power failure before the nth writing call from now.
func (v *TortureStore) CutPower(n int, seed uint64) {
	v.scheduleFault(n, errorfs.OpIsWrite, func(errorfs.Op) error {
		v.diskAfterPowerCut, v.disconnected = v.crashImage(seed), true
		return ErrDisk
	})
}

// crashImage returns the disk as a power failure at this moment would leave it.
func (v *TortureStore) crashImage(seed uint64) *vfs.MemFS {
	rng := rand.New(rand.NewPCG(seed, 6))
	return v.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng})
}

// Tripped reports whether the failure scheduled by FailCall or CutPower has occurred.
func (v *TortureStore) Tripped() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.faultOccurred
}

// Kill simulates killing the process that has the log open.
func (v *TortureStore) Kill() error {
	v.abandonLog()
	return nil
}

// LosePower simulates a power failure. seed determines which unsynced data is lost.
func (v *TortureStore) LosePower(seed uint64) error {
	v.mu.Lock()
	cut := v.diskAfterPowerCut
	if cut == nil {
		cut = v.crashImage(seed)
	}
	v.mu.Unlock()
	v.abandonLog()
	v.mem = cut
	return nil
}

// abandonLog closes the log of a killed process or crashed machine, to free its resources. No call from the log reaches
// the disk.
func (v *TortureStore) abandonLog() {
	v.mu.Lock()
	v.disconnected = true
	v.mu.Unlock()
	if v.log != nil {
		_ = v.log.Close() // Close fails, because the disk rejects all calls.
	}
	v.Closed()
}

// Closed records that the log was closed.
func (v *TortureStore) Closed() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.log, v.injectFault, v.faultOccurred, v.diskAfterPowerCut, v.disconnected = nil, nil, false, nil, false
}

// Copy copies the disk.
func (v *TortureStore) Copy() (*TortureStore, error) {
	rng := rand.New(rand.NewPCG(0, 0))
	return &TortureStore{mem: v.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rng}), open: v.open}, nil
}

// Files lists the files below the store's directory.
func (v *TortureStore) Files() ([]string, error) { return v.listFiles(Dir) }

func (v *TortureStore) listFiles(dir string) (files []string, err error) {
	names, err := v.mem.List(dir)
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	for _, name := range names {
		path := v.mem.PathJoin(dir, name)
		info, err := v.mem.Stat(path)
		if err != nil {
			return nil, err
		}
		if !info.IsDir() {
			files = append(files, strings.TrimPrefix(path, Dir+"/"))
			continue
		}
		below, err := v.listFiles(path)
		if err != nil {
			return nil, err
		}
		files = append(files, below...)
	}
	return files, nil
}

// HoldsSaves reports whether name is the newest write-ahead log file or one of the two newest segments. The
// second-newest segment is included because a crash may have interrupted the switch to a new segment.
func (v *TortureStore) HoldsSaves(name string) bool {
	files, err := v.Files()
	if err != nil {
		return false
	}
	for suffix, begun := range map[string]int{".log": 0, ".segment": 1} {
		if !strings.HasSuffix(name, suffix) {
			continue
		}
		for _, file := range files {
			if strings.HasSuffix(file, suffix) && file > name {
				begun--
			}
		}
		return begun >= 0
	}
	return false
}

// Edit replaces a file's contents with the result of edit. If that result is nil, the file is removed.
func (v *TortureStore) Edit(name string, edit func([]byte) []byte) error {
	path := v.mem.PathJoin(Dir, name)
	file, err := v.mem.Open(path)
	if err != nil {
		return err
	}
	content, err := io.ReadAll(file)
	if err := errors.Join(err, file.Close()); err != nil {
		return err
	}
	edited := edit(slices.Clone(content))
	switch {
	case edited == nil:
		return errors.Join(v.mem.Remove(path), storedir.SyncDir(v.mem, v.mem.PathDir(path)))
	case slices.Equal(edited, content):
		return nil // Do not write an unchanged file, so that its unsynced data stays unsynced.
	}
	return storedir.WriteFile(v.mem, v.mem.PathDir(path), v.mem.PathBase(path), edited)
}
