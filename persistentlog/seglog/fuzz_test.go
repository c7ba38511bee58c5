package seglog

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// FuzzBatch writes arbitrary items with a valid checksum, as a buggy writer would. Open and the following reads must
// return either data or ErrDamaged.
func FuzzBatch(f *testing.F) {
	o := batchBuilder{}
	o.reset(nil)
	w := storetest.NewWriter(1)
	u := w.Update(2, 5)
	u.Hard = &raft.HardState{Term: 1, Vote: 2}
	o.addUpdate(&u)
	f.Add(o.buf[batchHeaderSize:], uint32(o.itemCount), uint8(batchSave))
	o.reset(nil)
	o.addItem(itemDestroy, 1, nil)
	o.addUint64(itemCompact, 2, 5)
	o.addItem(itemMovedBlock, 1, u.Blocks[0].Bytes())
	f.Add(o.buf[batchHeaderSize:], uint32(o.itemCount), uint8(batchSave))
	f.Add([]byte{}, uint32(0), uint8(batchSeal))
	base, err := formattedTemplate()
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, items []byte, count uint32, kind uint8) {
		mem := base.CrashClone(vfs.CrashCloneCfg{})
		edit := func(b []byte) []byte {
			h, err := parseHeader(b)
			require.NoError(t, err)
			at := len(b)
			b = append(beginBatch(b), items...)
			b = padBatch(b, at)
			finishBatch(b[at:], h.salt, int64(at), 2, batchKind(kind), int(count))
			return b
		}
		require.NoError(t, editNewestSegment(mem, edit))
		if _, err := dumpStore(mem); err != nil && !errors.Is(err, persistentlog.ErrDamaged) {
			t.Fatal(err)
		}
	})
}

// FuzzSegment calls Open on a store whose segment contains arbitrary bytes.
func FuzzSegment(f *testing.F) {
	base, err := formattedTemplate()
	if err != nil {
		f.Fatal(err)
	}
	path := base.PathJoin(storetest.Dir, segmentDirName, segmentName(1))
	content, err := readFile(base, path)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(content)
	f.Add(content[:headerSize])
	f.Fuzz(func(t *testing.T, b []byte) {
		mem := base.CrashClone(vfs.CrashCloneCfg{})
		require.NoError(t, storedir.WriteFile(mem, mem.PathDir(path), segmentName(1), b))
		if _, err := dumpStore(mem); err != nil && !errors.Is(err, persistentlog.ErrDamaged) && !errors.Is(err, persistentlog.ErrFormatVersion) {
			t.Fatal(err)
		}
	})
}
