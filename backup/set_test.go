package backup

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

// testPart describes one group of a set. A part with index 0 is missing.
type testPart struct {
	group raft.GroupID
	index raft.Index
	state string
}

func writeSet(to io.Writer, parts ...testPart) (Info, error) {
	example, _ := exampleContents(nil)
	var groups []raft.GroupID
	for _, p := range parts {
		groups = append(groups, p.group)
	}
	set, err := NewSetWriter(to, example.Cluster, groups)
	for i := 0; i < len(parts) && err == nil; i++ {
		p, info := parts[i], example
		if p.index == 0 {
			err = set.Omit(p.group, "no\nleader")
			continue
		}
		info.Snapshot.Group, info.Snapshot.Index, info.Last = p.group, p.index, p.index
		info.Snapshot.Size, info.Snapshot.Checksum = int64(len(p.state)), crc32.Checksum([]byte(p.state), castagnoli)
		w, _ := NewWriter(set, info) // Close fails if anything is lacking.
		_, _ = w.Write([]byte(p.state))
		if info, err = w.Close(); err == nil {
			err = set.EndPart(info)
		}
	}
	if err != nil {
		return Info{}, err
	}
	return set.Close()
}

func encodeSet(t *testing.T, parts ...testPart) []byte {
	t.Helper()
	var out bytes.Buffer
	info, err := writeSet(&out, parts...)
	require.NoError(t, err)
	require.EqualValues(t, out.Len(), info.Bytes)
	return out.Bytes()
}

var exampleSet = []testPart{{1, 40, "one"}, {7, 0, ""}, {3, 41, "three"}}

func TestSetOfTenThousandGroupsIsReadAsAStreamAndInAnyOrder(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	var parts []testPart
	want := map[raft.GroupID]string{}
	for _, n := range random.Perm(10_000) {
		p := testPart{raft.GroupID(n + 1), raft.Index(random.IntN(100)), strings.Repeat(string(rune('a'+n%26)), 1+random.IntN(50))}
		parts = append(parts, p)
		if p.index != 0 {
			want[p.group] = p.state
		}
	}
	file := encodeSet(t, parts...)
	stateOf := func(r *Reader, err error) string {
		require.NoError(t, err)
		state, err := io.ReadAll(r)
		require.NoError(t, err)
		return string(state)
	}
	stream, err := NewSetReader(bytes.NewReader(file))
	require.NoError(t, err)
	opened, err := OpenParts(bytes.NewReader(file), int64(len(file)))
	require.NoError(t, err)
	for _, p := range parts {
		part, _ := opened.Open(p.group)
		if p.index == 0 {
			require.Nil(t, part)
			continue
		}
		require.Equal(t, p.state, stateOf(NewReader(part)))
		require.Equal(t, p.state, stateOf(stream.Next()))
	}
	_, err = stream.Next()
	require.Equal(t, io.EOF, err)
	require.Len(t, stream.Info().Parts, len(want))
	require.Len(t, stream.Info().Missing, len(parts)-len(want))
	require.Equal(t, stream.Info(), opened.Info)
}

// The golden file pins the format. If the bytes differ, the format needs a new version.
func TestSetEncodingMatchesTheGoldenFile(t *testing.T) {
	text, path := hex.Dump(encodeSet(t, exampleSet...)), filepath.Join("testdata", "v2.golden")
	if *rewrite {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), text)
}

func TestEveryChangeToASetIsDetected(t *testing.T) {
	file := encodeSet(t, exampleSet...)
	_, err := NewReader(bytes.NewReader(file))
	require.ErrorIs(t, err, ErrSet)
	for at := 1; at < len(file); at++ {
		_, err := Check(bytes.NewReader(file[:at]))
		require.ErrorIs(t, err, ErrCut, "cut to %d bytes", at)
		_, err = OpenParts(bytes.NewReader(file[:at]), int64(at))
		require.ErrorIs(t, err, ErrDamaged, "cut to %d bytes", at)
		for bit := range 8 {
			flipped := bytes.Clone(file)
			flipped[at] ^= 1 << bit
			_, err = Check(bytes.NewReader(flipped))
			require.True(t, isUnreadable(err), "byte %d: %v", at, err)
		}
	}
	_, err = Check(bytes.NewReader(append(bytes.Clone(file), 0)))
	require.ErrorIs(t, err, ErrDamaged)

	// These parts are intact by themselves.
	other := encodeSet(t, exampleSet[0], exampleSet[1], testPart{3, 42, "other"})
	first := bytes.Index(file, []byte(magic+"\x01"))
	last := bytes.LastIndex(file, []byte(magic+"\x01"))
	listAt := int(binary.BigEndian.Uint64(file[len(file)-8:]))
	for name, spliced := range map[string][]byte{
		"from another set": slices.Concat(other[:listAt], file[listAt:]),
		"left out":         slices.Concat(file[:last], file[listAt:]),
		"repeated":         slices.Concat(file[:last], file[first:]),
		"reordered":        slices.Concat(file[:first], file[last:listAt], file[first:last], file[listAt:]),
	} {
		_, err := Check(bytes.NewReader(spliced))
		require.ErrorIs(t, err, ErrDamaged, name)
	}
}

func TestSetIsNotClosedUntilEveryGroupIsAccountedFor(t *testing.T) {
	set, err := NewSetWriter(io.Discard, raft.ClusterID{1}, []raft.GroupID{1, 2})
	require.NoError(t, err)
	require.NoError(t, set.Omit(2, "no leader"))
	require.ErrorContains(t, set.Omit(2, "no leader"), "twice")
	_, err = set.Close()
	require.ErrorContains(t, err, "group 1 has no part")
}

func TestSetReplacesAFileOnlyIfNoGroupIsLostOrOlder(t *testing.T) {
	path := filepath.Join(t.TempDir(), "backup")
	create := func(parts ...testPart) error {
		return CreateFile(path, func(to io.Writer) error {
			_, err := writeSet(to, parts...)
			return err
		})
	}
	require.NoError(t, os.WriteFile(path, encodeBackup(t, []byte("the state")), 0o600))
	require.ErrorIs(t, create(testPart{1, 42, "a"}, testPart{2, 5, "b"}), ErrExists)
	require.NoError(t, create(testPart{1, 43, "a"}, testPart{2, 5, "b"}))
	require.ErrorContains(t, create(testPart{1, 50, "a"}, testPart{2, 4, "b"}), "group 2: ")
	require.ErrorContains(t, create(testPart{1, 50, "a"}, testPart{2, 0, ""}), "group 2, which the new backup lacks")
	require.NoError(t, create(testPart{1, 43, "a"}, testPart{2, 6, "b"}, testPart{3, 1, "c"}))

	// The groups of a set whose end is lost may still be the only copy.
	file, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, file[:len(file)-3], 0o600))
	require.ErrorIs(t, create(testPart{1, 1, "a"}, testPart{2, 1, "b"}), ErrExists)
}
