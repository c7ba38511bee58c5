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

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
)

// Victim is a logtest.Victim on an in-memory disk.
type Victim struct {
	mem  *vfs.MemFS
	open Opener
	log  persistentlog.PersistentLog // nil while the log is closed

	mu      sync.Mutex
	calls   int // the calls left until the scheduled fault
	failing func(op errorfs.Op) error
	tripped bool
	cut     *vfs.MemFS // the disk as the scheduled power failure left it
	dead    bool       // if true, no call reaches the disk
}

// NewVictim returns a Victim that uses a copy of the formatted disk mem. open opens the log on a given file system.
func NewVictim(mem *vfs.MemFS, open Opener) *Victim {
	return &Victim{mem: mem.CrashClone(vfs.CrashCloneCfg{}), open: open}
}

// Identity returns the identity that the store was formatted with.
func (v *Victim) Identity() persistentlog.Identity { return Identity }

// beforeCall injects the scheduled faults. It runs before every file system call.
func (v *Victim) before(op errorfs.Op) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if op.Kind == errorfs.OpFileClose {
		return nil
	}
	if v.failing != nil && !v.dead {
		if err := v.failing(op); err != nil {
			return err
		}
	}
	if v.dead {
		return ErrDisk
	}
	return nil
}

// Open opens the log.
func (v *Victim) Open() (persistentlog.PersistentLog, error) {
	log, err := v.open(errorfs.Wrap(v.mem, errorfs.InjectorFunc(v.before)))
	if err != nil {
		return nil, err
	}
	v.log = log
	return log, nil
}

// scheduleFault arranges for fault to run at the nth call of the given kind.
func (v *Victim) prepare(n int, kind errorfs.OpReadWrite, trouble func(op errorfs.Op) error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.calls, v.tripped = n, false
	v.failing = func(op errorfs.Op) error {
		if v.tripped || op.Kind.ReadOrWrite() != kind || op.Kind == errorfs.OpFilePreallocate {
			return nil
		}
		if v.calls--; v.calls >= 0 {
			return nil
		}
		v.tripped = true
		return trouble(op)
	}
}

// FailCall makes the nth file system call from now fail. See logtest.Victim.
func (v *Victim) FailCall(n int, reads bool) {
	kind := errorfs.OpIsWrite
	if reads {
		kind = errorfs.OpIsRead
	}
	v.prepare(n, kind, func(errorfs.Op) error { return ErrDisk })
}

// CutPower schedules a power failure before the nth writing call from now.
func (v *Victim) CutPower(n int, seed uint64) {
	v.prepare(n, errorfs.OpIsWrite, func(errorfs.Op) error {
		v.cut, v.dead = v.left(seed), true
		return ErrDisk
	})
}

// crashImage returns the disk as a power failure at this moment would leave it.
func (v *Victim) left(seed uint64) *vfs.MemFS {
	rng := rand.New(rand.NewPCG(seed, 6))
	return v.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng})
}

// Tripped reports whether the failure scheduled by FailCall or CutPower has occurred.
func (v *Victim) Tripped() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.tripped
}

// Kill simulates killing the process that has the log open.
func (v *Victim) Kill() error {
	v.bury()
	return nil
}

// LosePower simulates a power failure. seed determines which unsynced data is lost.
func (v *Victim) LosePower(seed uint64) error {
	v.mu.Lock()
	cut := v.cut
	if cut == nil {
		cut = v.left(seed)
	}
	v.mu.Unlock()
	v.bury()
	v.mem = cut
	return nil
}

// abandonLog closes the log of a killed process or crashed machine, to free its resources. No call from the log reaches
// the disk.
func (v *Victim) bury() {
	v.mu.Lock()
	v.dead = true
	v.mu.Unlock()
	if v.log != nil {
		_ = v.log.Close() // Close fails, because the disk rejects all calls.
	}
	v.Closed()
}

// Closed records that the log was closed.
func (v *Victim) Closed() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.log, v.failing, v.tripped, v.cut, v.dead = nil, nil, false, nil, false
}

// Copy copies the disk.
func (v *Victim) Copy() (*Victim, error) {
	rng := rand.New(rand.NewPCG(0, 0))
	return &Victim{mem: v.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rng}), open: v.open}, nil
}

// Files lists the files below the store's directory.
func (v *Victim) Files() ([]string, error) { return v.list(Dir) }

func (v *Victim) list(dir string) (files []string, err error) {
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
		below, err := v.list(path)
		if err != nil {
			return nil, err
		}
		files = append(files, below...)
	}
	return files, nil
}

// HoldsSaves reports whether name is the newest write-ahead log file or one of the two newest segments. The
// second-newest segment is included because a crash may have interrupted the switch to a new segment.
func (v *Victim) HoldsSaves(name string) bool {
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

// Edit replaces a file's contents with the result of edit. If edit is nil, the file is removed.
func (v *Victim) Edit(name string, edit func([]byte) []byte) error {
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
