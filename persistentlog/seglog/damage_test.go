package seglog

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// dumpStore returns the store's whole contents as text. If the disk itself works, any error matches ErrDamaged.
func dumpStore(f vfs.FS) (string, error) {
	l, err := Open(storetest.Dir, testOptions(f))
	if err != nil {
		return "", err
	}
	defer func() { _ = l.Close() }() // Errors from closing a damaged store do not matter here.
	groups, err := l.Groups()
	text := fmt.Sprint(groups)
	for _, id := range groups {
		state, loadErr := l.Load(id)
		if loadErr != nil {
			return "", loadErr
		}
		if state.Hard.Lost {
			return "", persistentlog.ErrTailLost
		}
		text += fmt.Sprintf("%+v\n", state)
		if state.First == state.Next {
			continue
		}
		blocks, readErr := l.Blocks(id, state.First, state.Next, 1<<30)
		if readErr != nil {
			return "", readErr
		}
		text += formatEntries(blocks)
	}
	return text, err
}

// writeSmallStore saves every kind of record and returns the disk as a killed process would leave it. The store has
// several segments if segments is true, and otherwise one.
func writeSmallStore(t *testing.T, segments bool) *vfs.MemFS {
	t.Helper()
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	size := 10
	if segments {
		size = 9000
	}
	one, two := storetest.NewWriter(1), storetest.NewWriter(2)
	bootstrap := raft.Birth{Membership: raft.Membership{Voters: []raft.Member{{ID: 1, Store: storetest.Identity.Store, Address: "a:1"}}}}
	for i := range 8 {
		updates := []persistentlog.Update{one.Update(2, size), two.Update(1, size/2)}
		updates[0].Hard = &raft.HardState{Term: 1, Vote: 1}
		if i == 0 {
			updates[0].Birth = &bootstrap
		}
		require.NoError(t, l.Save(updates))
		if i == 5 {
			at := raft.Index(4)
			meta := raft.SnapshotMeta{Group: 1, Index: at, Term: 1, Chain: 1}
			require.NoError(t, l.Save([]persistentlog.Update{{Group: 1, Snapshot: &meta, Commit: 9}}))
			require.NoError(t, l.Compact(1, at))
		}
	}
	killed := mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
	require.NoError(t, l.Close())
	return killed
}

// storeFiles returns the files of a store that the tests corrupt.
func storeFiles(t *testing.T, mem *vfs.MemFS) (dirs, names []string) {
	t.Helper()
	segments, err := segmentNames(mem)
	require.NoError(t, err)
	for _, name := range segments {
		dirs, names = append(dirs, mem.PathJoin(storetest.Dir, segmentDirName)), append(names, name)
	}
	for _, name := range []string{storedir.IdentityName, storedir.SyncMarkerName} {
		dirs, names = append(dirs, storetest.Dir), append(names, name)
	}
	return dirs, names
}

// The test flips every bit of a store with one segment, and a sample of the bits of a store with several.
func TestEveryFlippedBitIsHarmlessOrDetected(t *testing.T) {
	slowtest.Mark(t)
	for _, segments := range []bool{false, true} {
		mem := writeSmallStore(t, segments)
		want, err := dumpStore(mem.CrashClone(vfs.CrashCloneCfg{}))
		require.NoError(t, err)
		dirs, names := storeFiles(t, mem)
		rng := rand.New(rand.NewPCG(*firstSeed, 5))
		noticed, harmless := 0, 0
		for i, name := range names {
			content, err := readFile(mem, mem.PathJoin(dirs[i], name))
			require.NoError(t, err)
			step := 1
			if segments {
				step = 61
			}
			if *tortureRuns < 1000 { // Short runs test only a sample of the bits.
				step = 61 * step
			}
			for bit := rng.IntN(step); bit < 8*len(content); bit += 1 + rng.IntN(2*step-1) {
				broken := mem.CrashClone(vfs.CrashCloneCfg{})
				require.NoError(t, editFile(broken, dirs[i], name, func(b []byte) []byte {
					b[bit/8] ^= 1 << (bit % 8)
					return b
				}))
				switch got, err := dumpStore(broken); {
				case errors.Is(err, persistentlog.ErrDamaged):
					noticed++
				case err != nil:
					require.NoError(t, err, "%s bit %d", name, bit)
				default:
					require.Equal(t, want, got, "%s bit %d", name, bit)
					harmless++
				}
			}
		}
		t.Logf("%d noticed, %d harmless", noticed, harmless)
		require.Greater(t, noticed, 100)
	}
}

// The test modifies the only segment of a store that contains ten saves.
func TestOpenDistinguishesDamageFromTornWrites(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	w := storetest.NewWriter(1)
	var ends []int
	for range 10 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 600)}))
		ends = append(ends, int(l.newestSegment().usedBytes))
	}
	killed := mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
	stale := mem.CrashClone(vfs.CrashCloneCfg{}) // In this copy, the sync marker is out of date.
	require.NoError(t, l.Close())
	flip := func(at int) func([]byte) []byte {
		return func(b []byte) []byte { b[at] ^= 4; return b }
	}
	for _, c := range []struct {
		name string
		disk *vfs.MemFS
		edit func([]byte) []byte
		want error
		says string
		next raft.Index // the expected end of the log, if Open succeeds
	}{
		{"untouched", killed, func(b []byte) []byte { return b }, nil, "", 21},
		{"the magic", killed, flip(3), persistentlog.ErrDamaged, "offset 0", 0},
		{"the header's zeros", killed, flip(1000), persistentlog.ErrDamaged, "offset 0", 0},
		{"a later version", killed, func(b []byte) []byte {
			h, err := parseHeader(b)
			require.NoError(t, err)
			h.encode(b)
			b[7]++
			return b
		}, persistentlog.ErrDamaged, "checksum", 0},
		{"the checkpoint", killed, flip(headerSize + 20), persistentlog.ErrDamaged, "offset 4096", 0},
		{"a save in the middle", killed, flip(ends[4] - 100), persistentlog.ErrDamaged, fmt.Sprintf("offset %d: the data is damaged: a batch that was saved later begins at %d", ends[3], ends[4]), 0},
		{"the length of a save in the middle", killed, flip(ends[4] + 6), persistentlog.ErrDamaged, fmt.Sprintf("offset %d", ends[4]), 0},
		{"the last save but one", killed, flip(ends[7] + 50), persistentlog.ErrDamaged, fmt.Sprintf("offset %d", ends[7]), 0},
		{"zeros from the middle up to the last save", killed, func(b []byte) []byte { clear(b[ends[4]:ends[8]]); return b }, persistentlog.ErrDamaged, fmt.Sprintf("begins at %d", ends[8]), 0},
		{"the last save", killed, flip(ends[9] - 100), persistentlog.ErrTailLost, "was acknowledged", 0},
		{"cut after an older save", killed, func(b []byte) []byte { return b[:ends[5]] }, persistentlog.ErrTailLost, "was acknowledged", 0},
		{"an older save twice", killed, func(b []byte) []byte {
			return slices.Concat(b[:ends[5]], b[ends[4]:ends[5]])
		}, persistentlog.ErrTailLost, "", 0},
		// With an outdated sync marker, nothing reveals that the log was once longer.
		{"the last save torn off, the sync marker stale", stale, flip(ends[9] - 100), nil, "", 19},
		{"garbage behind the last save", killed, func(b []byte) []byte { return append(b, "torn write of a save, and more of it"...) }, nil, "", 21},
		{"zeros behind the last save", killed, func(b []byte) []byte { return append(b, make([]byte, 5000)...) }, nil, "", 21},
	} {
		disk := c.disk.CrashClone(vfs.CrashCloneCfg{})
		require.NoError(t, editNewestSegment(disk, c.edit), c.name)
		if errors.Is(c.want, persistentlog.ErrTailLost) {
			requireLossIsPermanent(t, disk, c.name)
			continue
		}
		l, err := Open(storetest.Dir, testOptions(disk))
		if c.want != nil {
			require.ErrorIs(t, err, c.want, c.name)
			require.ErrorContains(t, err, segmentName(1), c.name)
			require.ErrorContains(t, err, c.says, c.name)
			require.ErrorContains(t, err, "format a new store", c.name)
			continue
		}
		require.NoError(t, err, c.name)
		state, err := l.Load(1)
		require.NoError(t, err, c.name)
		require.Equal(t, c.next, state.Next, c.name)
		// A new save overwrites the torn end, and must survive another crash.
		more := &storetest.Writer{Group: 1, Next: state.Next, Term: 1, Chain: state.Chain}
		require.NoError(t, l.Save([]persistentlog.Update{more.Update(1, 10)}), c.name)
		again := mustOpen(t, disk.CrashClone(vfs.CrashCloneCfg{}))
		state, err = again.Load(1)
		require.NoError(t, err, c.name)
		require.Equal(t, more.Next, state.Next, c.name)
		require.NoError(t, l.Close())
	}
}

// requireLossIsPermanent checks a store that has lost the end of its log. The store must report the loss for every
// group, even an unknown one, after every restart or power failure and regardless of later saves.
func requireLossIsPermanent(t *testing.T, disk *vfs.MemFS, name string) {
	t.Helper()
	var text bytes.Buffer
	for run := range 4 {
		options := testOptions(disk)
		options.Logger = slog.New(slog.NewTextHandler(&text, nil))
		l, err := Open(storetest.Dir, options)
		require.NoError(t, err, name)
		crashed := disk.CrashClone(vfs.CrashCloneCfg{})
		for _, id := range []raft.GroupID{1, 77} {
			state, err := l.Load(id)
			require.NoError(t, err, name)
			require.True(t, state.Hard.Lost, "%s: group %d, run %d", name, id, run)
		}
		for term := range raft.Term(20) {
			require.NoError(t, l.Save([]persistentlog.Update{{Group: 1, Hard: &raft.HardState{Term: 100 + 20*raft.Term(run) + term, Lost: true}}}), name)
		}
		require.NoError(t, l.Close(), name)
		if run == 1 {
			disk = crashed
		}
	}
	require.Contains(t, text.String(), "was acknowledged", name)
	require.Contains(t, text.String(), "format a new store", name)
}

// The test removes each file of a store with several segments in turn.
func TestMissingFileIsReportedAsDamage(t *testing.T) {
	mem := writeSmallStore(t, true)
	dirs, names := storeFiles(t, mem)
	require.Greater(t, len(names), 5)
	for i, name := range names {
		broken := mem.CrashClone(vfs.CrashCloneCfg{})
		require.NoError(t, broken.Remove(broken.PathJoin(dirs[i], name)))
		_, err := Open(storetest.Dir, testOptions(broken))
		require.ErrorIs(t, err, persistentlog.ErrDamaged, name)
	}
}

// The test replaces a store's files with files from another store, or with older versions of the same files.
func TestForeignOrOutdatedFileIsReportedAsDamage(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	w := storetest.NewWriter(1)
	require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 600)}))
	older, err := readFile(mem, l.newestSegment().path)
	require.NoError(t, err)
	require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 600)}))
	require.NoError(t, l.Close())
	rolled := mem.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, editNewestSegment(rolled, func([]byte) []byte { return older }))
	requireLossIsPermanent(t, rolled, "an earlier moment")

	other := vfs.NewCrashableMem()
	identity := storetest.Identity
	identity.Store[0]++
	require.NoError(t, Format(storetest.Dir, identity, testOptions(other)))
	foreign, err := readFile(other, other.PathJoin(storetest.Dir, segmentDirName, segmentName(1)))
	require.NoError(t, err)
	mixed := mem.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, editNewestSegment(mixed, func([]byte) []byte { return foreign }))
	_, err = Open(storetest.Dir, testOptions(mixed))
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.ErrorContains(t, err, identity.Store.String())

	marker, err := readFile(other, other.PathJoin(storetest.Dir, storedir.SyncMarkerName))
	require.NoError(t, err)
	mixed = mem.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, editFile(mixed, storetest.Dir, storedir.SyncMarkerName, func([]byte) []byte { return marker }))
	_, err = Open(storetest.Dir, testOptions(mixed))
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.ErrorContains(t, err, "belongs to store")
}

// Each read call fails once while a store with several segments is opened and read. A temporary read error must not be
// reported as damage, because a damaged store gets replaced.
func TestReadErrorIsNotReportedAsDamage(t *testing.T) {
	slowtest.Mark(t)
	mem := writeSmallStore(t, true)
	want, err := dumpStore(mem.CrashClone(vfs.CrashCloneCfg{}))
	require.NoError(t, err)
	failed := 0
	for at := 0; ; at++ {
		reads := 0
		disk := mem.CrashClone(vfs.CrashCloneCfg{})
		_, err := dumpStore(errorfs.Wrap(disk, storetest.SerializedInjector(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsRead {
				reads++
				if reads-1 == at {
					return storetest.ErrDisk
				}
			}
			return nil
		})))
		if err != nil {
			require.ErrorIs(t, err, storetest.ErrDisk, "read %d", at)
			require.NotErrorIs(t, err, persistentlog.ErrDamaged, "read %d", at)
			failed++
		}
		got, err := dumpStore(disk)
		require.NoError(t, err, "after read %d failed", at)
		require.Equal(t, want, got, "after read %d failed", at)
		if reads <= at {
			break
		}
	}
	require.Greater(t, failed, 20)
}

// The test damages each file of a store with several segments by flipping bits, removing its second half, or removing
// all of its contents. Every resulting error must name the damaged file.
func TestDamageErrorNamesTheFile(t *testing.T) {
	slowtest.Mark(t)
	mem := writeSmallStore(t, true)
	dirs, names := storeFiles(t, mem)
	refused := 0
	for i, name := range names {
		path := mem.PathJoin(dirs[i], name)
		check := func(how string, edit func(*vfs.MemFS) error) {
			broken := mem.CrashClone(vfs.CrashCloneCfg{})
			require.NoError(t, edit(broken))
			_, err := dumpStore(broken)
			// A lost tail is reported through the logger and each group's state instead.
			if err == nil || errors.Is(err, persistentlog.ErrTailLost) {
				return
			}
			refused++
			require.ErrorIs(t, err, persistentlog.ErrDamaged, "%s %s", name, how)
			require.ErrorContains(t, err, path, how)
		}
		check("removed", func(f *vfs.MemFS) error { return f.Remove(path) })
		info, err := mem.Stat(path)
		require.NoError(t, err)
		check("cut", func(f *vfs.MemFS) error {
			return editFile(f, dirs[i], name, func(b []byte) []byte { return b[:len(b)/2] })
		})
		for at := int64(5); at < info.Size(); at += info.Size()/40 + 1 {
			check("flipped", func(f *vfs.MemFS) error {
				return editFile(f, dirs[i], name, func(b []byte) []byte { b[at] ^= 8; return b })
			})
		}
	}
	require.Greater(t, refused, 50)
}
