package pebblelog

import (
	"encoding/binary"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// The power fails just after a new write-ahead log file is started. The saves are then only in the previous file, which
// checkWALTail does not examine. The test truncates that file after each record. It also increments the log number in
// each header, which Pebble reads as the end of the log.
func TestDamageInThePreviousWALFileIsDetected(t *testing.T) {
	mem, gate := newFormattedDisk(t), make(chan struct{})
	var opened atomic.Bool
	l := mustOpen(t, errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") && opened.Load() {
			<-gate // Block all flushes to tables.
		}
		return nil
	})))
	opened.Store(true)
	dir := mem.PathJoin(testDir, pebbleDirName)
	old, number, err := newestWAL(mem, dir)
	require.NoError(t, err)
	w := newWriter(2)
	for range 4 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 100)}))
	}
	require.NoError(t, l.Save([]persistentlog.Update{{Group: 1, Hard: &raft.HardState{Term: 6, Vote: 3}}}))
	// This batch gets its own memtable, so Pebble starts a new file after it.
	require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 600_000)}))
	_, newest, err := newestWAL(mem, dir)
	require.NoError(t, err)
	require.Greater(t, newest, number)
	left := mem.CrashClone(vfs.CrashCloneCfg{})
	close(gate)
	require.NoError(t, l.Close())

	said := func(what string, edit func(b []byte) []byte) bool {
		broken := diskAfterKill(left)
		require.NoError(t, editFile(broken, dir, old, edit))
		l, err := Open(testDir, testOptions(broken))
		if err != nil {
			require.ErrorIs(t, err, persistentlog.ErrDamaged, what)
			return true
		}
		state, err := l.Load(1)
		require.NoError(t, err, what)
		require.NoError(t, l.Close(), what)
		return state.Hard.Lost
	}
	var headers []int
	require.False(t, said("untouched", func(b []byte) []byte {
		s := walScanner{logNumber: uint32(number)}
		for at := 0; at < walBlockSize; {
			c, ok := s.parseChunk(b[at:walBlockSize])
			if !ok {
				break
			}
			headers = append(headers, at)
			at += c.size
		}
		return b
	}))
	require.Greater(t, len(headers), 5)
	for _, at := range headers {
		require.True(t, said(fmt.Sprint("a cut at ", at), func(b []byte) []byte { return b[:at] }))
		require.True(t, said(fmt.Sprint("another number at ", at), func(b []byte) []byte {
			binary.LittleEndian.PutUint32(b[at+7:], uint32(number)+1)
			return b
		}))
	}
}
