package seglog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

const remainsSalt = 0x1234567890abcdef

func segmentStart() []byte {
	b := make([]byte, headerSize)
	segmentHeader{number: 1, salt: remainsSalt, store: storetest.Identity.Store}.encode(b)
	return withBatch(b, batchCheckpoint, nil, 0)
}

func withBatch(b []byte, kind batchKind, items []byte, count int) []byte {
	at := len(b)
	b = padBatch(append(beginBatch(b), items...), at)
	finishBatch(b[at:], remainsSalt, int64(at), uint64(at), kind, count)
	return b
}

func withUpdate(b []byte, u persistentlog.Update) []byte {
	var o batchBuilder
	o.addUpdate(&u)
	return withBatch(b, batchSave, o.buf, o.itemCount)
}

func diskWithSegment(t testing.TB, content []byte) vfs.FS {
	base, err := formattedTemplate()
	require.NoError(t, err)
	mem := base.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, editNewestSegment(mem, func([]byte) []byte { return content }))
	return mem
}

func remainsOn(t testing.TB, f vfs.FS) *storedir.Remains {
	remains, err := ReadRemains(storetest.Dir, storetest.Identity.Store, testOptions(f))
	require.NoError(t, err)
	return remains
}

func TestNoDamagedByteTurnsACommandIntoABlock(t *testing.T) {
	var forged batchBuilder
	forged.addItem(itemBlock, 9, storetest.NewWriter(9).Block(1, 6).Bytes())
	start, w := segmentStart(), storetest.NewWriter(1)
	// The command has an item, and a batch with the right offset. Its author cannot know the salt.
	command := append(make([]byte, 6), withBatch(nil, batchSave, forged.buf, 1)...)
	at := len(start) + batchHeaderSize + itemHeaderSize + raft.BlockHeaderSize + 8
	finishBatch(command[6:], 1, int64(at), 1<<20, batchSave, 1)
	block := raft.NewBlock(w.Block(1, 1).Meta(), raft.AppendEntry(make([]byte, raft.BlockHeaderSize), command))
	content := withUpdate(withUpdate(start, persistentlog.Update{Group: 1, Blocks: []raft.Block{block}}), w.Update(1, 1))
	require.Equal(t, at, bytes.Index(content, command[6:]))
	for i := headerSize; i < at; i++ {
		damaged := slices.Clone(content)
		damaged[i] = raft.BlockHeaderSize + 8 + batchHeaderSize // As the item's length, this leads to the forged item.
		groups := remainsOn(t, diskWithSegment(t, damaged)).Groups
		require.Len(t, groups, 1)
		require.EqualValues(t, 3, groups[1].Next)
	}
	clear(content[:at])
	require.Empty(t, remainsOn(t, diskWithSegment(t, content)).Groups)
}

// badSectorFS cannot read the first two pages of any segment.
type badSectorFS struct{ vfs.FS }

type badSectorFile struct{ vfs.File }

func (f badSectorFS) Open(name string, o ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.Open(name, o...)
	if _, ok := parseSegmentName(f.PathBase(name)); ok {
		file = badSectorFile{file}
	}
	return file, err
}

func (f badSectorFile) ReadAt(b []byte, at int64) (int, error) {
	if at < 2*headerSize {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, at)
}

func TestSavesAfterAnUnreadableHeaderAreFound(t *testing.T) {
	mem, w := vfs.NewMem(), storetest.NewWriter(1)
	require.NoError(t, Format(storetest.Dir, storetest.Identity, testOptions(mem)))
	l, err := Open(storetest.Dir, testOptions(mem))
	require.NoError(t, err)
	for range 3 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, headerSize)}))
	}
	require.NoError(t, l.Close())
	g := remainsOn(t, badSectorFS{mem}).Groups[1]
	intact := raft.Index(0)
	for _, run := range g.Runs {
		intact += run.Last + 1 - run.First
	}
	require.EqualValues(t, 2, intact)
	require.True(t, g.EndIntact)
}

// FuzzRemains reads a segment with arbitrary items in an intact batch, and overwrites any part of it with arbitrary bytes.
func FuzzRemains(f *testing.F) {
	w := storetest.NewWriter(1)
	first, second := w.Update(2, 5), w.Update(3, 5)
	second.Commit, second.Hard = 2, &raft.HardState{Term: 1}
	second.Snapshot = &raft.SnapshotMeta{Group: 1, Index: 1, Term: 1}
	var save, checkpoint batchBuilder
	save.addUpdate(&second)
	meta := new(persistentlog.GroupMetadata)
	meta.Apply(first)
	checkpoint.addGroupCheckpoint(1, &groupState{meta: meta})
	f.Add(save.buf, uint8(save.itemCount), uint8(batchSave), uint16(0), []byte{})
	f.Add(save.buf, uint8(save.itemCount), uint8(batchSave), uint16(headerSize+44), []byte{0x3f})
	f.Add(checkpoint.buf, uint8(checkpoint.itemCount), uint8(batchCheckpoint), uint16(20), []byte{1})
	f.Fuzz(func(t *testing.T, items []byte, count, kind uint8, at uint16, damage []byte) {
		content := withUpdate(withBatch(withUpdate(segmentStart(), first), batchKind(kind), items, int(count)), second)
		if from := int(at) % len(content); len(damage) > 0 {
			content = append(content, damage[copy(content[from:], damage):]...)
		} else {
			content = content[:len(content)-from]
		}
		disk := diskWithSegment(t, content)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		remains, err := ReadRemains(storetest.Dir, raft.StoreID{}, testOptions(disk))
		runtime.ReadMemStats(&after)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(1<<20+100*len(content)))
		if errors.Is(err, persistentlog.ErrFormatVersion) {
			return
		}
		require.NoError(t, err)
		for _, g := range remains.Groups {
			for _, run := range g.Runs {
				next := run.First
				require.NoError(t, run.Read(run.First, run.Last+1, func(b raft.Block) error {
					require.Equal(t, next, b.First())
					next = b.Next()
					chain, err := run.ChainAfter(next - 1)
					require.Equal(t, b.ChainAfter(), chain)
					return err
				}))
				require.Equal(t, run.Last+1, next)
			}
		}
	})
}

// BenchmarkRemains must show about the same throughput for both sizes.
func BenchmarkRemains(b *testing.B) {
	for _, kind := range []string{"intact", "damaged", "overlapping", "groups"} {
		for _, size := range []int{2 << 20, 20 << 20} {
			b.Run(fmt.Sprintf("%s/%dMiB", kind, size>>20), func(b *testing.B) {
				content, w := segmentStart(), storetest.NewWriter(1)
				for i := 0; len(content) < size; i++ {
					at := len(content)
					content = withUpdate(content, w.Update(2, 50))
					if kind == "overlapping" { // Every batch claims the rest of the file.
						binary.BigEndian.PutUint32(content[at+4:], uint32(size-at))
					} else if kind != "intact" && i%2 == 0 {
						content[at+150]++
					}
					if kind == "groups" {
						w.Group++
					}
				}
				disk := diskWithSegment(b, content)
				b.SetBytes(int64(size))
				for b.Loop() {
					remainsOn(b, disk)
				}
			})
		}
	}
}
