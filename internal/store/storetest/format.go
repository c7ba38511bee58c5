package storetest

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/oarlock/oarlock/persistentlog"
)

// KilledFormats tests recovery from an interrupted format by simulating a process kill before each file system call in
// turn. After each kill, a new process sees the directory including unsynced changes. It opens the store, formatting
// again if necessary, and saves data that must then survive a power failure. KilledFormats returns the number of kills.
func KilledFormats(format func(vfs.FS) error, open Opener) (kills int, err error) {
	for ; ; kills++ {
		mem := vfs.NewCrashableMem()
		calls, dead := 0, false
		err := format(errorfs.Wrap(mem, SerializedInjector(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
				calls++
				dead = dead || calls-1 == kills
			}
			if dead && op.Kind != errorfs.OpFileClose {
				return ErrDisk
			}
			return nil
		})))
		if !dead {
			return kills, err
		}
		if err := recoverAndCutPower(mem, format, open); err != nil {
			return kills, fmt.Errorf("killed before call %d: %w", kills, err)
		}
	}
}

// recoverAndCutPower acts as the process after the kill. It opens or formats the store and saves data, and then checks
// that the data survives a power failure.
func recoverAndCutPower(mem *vfs.MemFS, format func(vfs.FS) error, open Opener) error {
	l, err := open(mem)
	if errors.Is(err, persistentlog.ErrNotFormatted) {
		if err := format(mem); err != nil {
			return err
		}
		l, err = open(mem)
	}
	if err != nil {
		return err
	}
	w := NewWriter(1)
	if err := l.Save([]persistentlog.Update{w.Update(2, 100)}); err != nil {
		return err
	}
	left := mem.CrashClone(vfs.CrashCloneCfg{})
	if err := l.Close(); err != nil {
		return err
	}
	if l, err = open(left); err != nil {
		return fmt.Errorf("after a power failure: %w", err)
	}
	state, err := l.Load(1)
	if err == nil && (state.Next != w.Next || state.Hard.Lost) {
		err = fmt.Errorf("after a power failure the next log index is %d, want %d (Hard.Lost is %t)", state.Next, w.Next, state.Hard.Lost)
	}
	return errors.Join(err, l.Close())
}
