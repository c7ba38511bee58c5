package backup

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

var rewrite = flag.Bool("rewrite", false, "write testdata/*.golden anew instead of comparing with them")

// exampleContents returns the metadata for a snapshot with the given state, and log blocks that follow it.
func exampleContents(state []byte) (Info, []raft.Block) {
	info := Info{
		Cluster: raft.ClusterID{0xc1}, Server: 2, Taken: time.Unix(1_800_000_000, 5).UTC(),
		Application: "ledger", Version: "7",
		Snapshot: raft.SnapshotMeta{
			Group: 1, Index: 40, Term: 3, Time: 9_000, Chain: 77, MembershipIndex: 12,
			Membership: raft.Membership{
				Voters: []raft.Member{{ID: 2, Store: raft.StoreID{5}, Address: "two.example:7400"}},
			},
			Limits: raft.GroupLimits{SessionsMax: 10, SessionExpiryNanos: 1000},
			Size:   int64(len(state)), Checksum: crc32.Checksum(state, castagnoli),
		},
	}
	var blocks []raft.Block
	chain, first := info.Snapshot.Chain, info.Snapshot.Index+1
	for _, entries := range [][]string{{"one", "two"}, {"three"}} {
		buf := make([]byte, raft.BlockHeaderSize)
		for _, e := range entries {
			buf = raft.AppendEntry(buf, []byte(e))
		}
		meta := raft.BlockMeta{
			Group: 1, First: first, Count: uint32(len(entries)), Term: 4, Kind: raft.KindCommand, Time: 9_500, Chain: chain,
		}
		b := raft.NewBlock(meta, buf)
		blocks, first, chain = append(blocks, b), b.Next(), b.ChainAfter()
	}
	info.Last = first - 1
	return info, blocks
}

func encodeBackup(t *testing.T, state []byte) []byte {
	t.Helper()
	info, blocks := exampleContents(state)
	var out bytes.Buffer
	w, err := NewWriter(&out, info)
	require.NoError(t, err)
	_, err = w.Write(state)
	require.NoError(t, err)
	for _, b := range blocks {
		require.NoError(t, w.WriteBlock(b))
	}
	done, err := w.Close()
	require.NoError(t, err)
	require.Equal(t, int64(out.Len()), done.Bytes)
	require.Equal(t, raft.Index(43), done.Last)
	return out.Bytes()
}

func TestBackupRoundTrips(t *testing.T) {
	for _, size := range []int{0, 1, stateFrameBytesMax, 2*stateFrameBytesMax + 9} {
		state := bytes.Repeat([]byte("state"), size/5+1)[:size]
		taken := encodeBackup(t, state)
		r, err := NewReader(iotest.HalfReader(bytes.NewReader(taken)))
		require.NoError(t, err)
		want, blocks := exampleContents(state)
		require.Equal(t, want, r.Info())
		got, err := io.ReadAll(r)
		require.NoError(t, err)
		require.True(t, bytes.Equal(state, got))
		for _, b := range blocks {
			got, err := r.Next()
			require.NoError(t, err)
			require.Equal(t, b, got)
		}
		for range 2 {
			_, err = r.Next()
			require.Equal(t, io.EOF, err)
		}
		want.Bytes = int64(len(taken))
		require.Equal(t, want, r.Info())
	}
}

// The golden file pins the format. If the bytes differ, the format needs a new version.
func TestBackupEncodingMatchesTheGoldenFile(t *testing.T) {
	taken := encodeBackup(t, []byte("the state"))
	var text strings.Builder
	for at := 0; at < len(taken); at += 32 {
		text.WriteString(hex.EncodeToString(taken[at:min(at+32, len(taken))]) + "\n")
	}
	path := filepath.Join("testdata", "v1.golden")
	if *rewrite {
		require.NoError(t, os.MkdirAll("testdata", 0o755))
		require.NoError(t, os.WriteFile(path, []byte(text.String()), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), text.String())
}

func TestEveryTruncationAndFlippedByteIsDetected(t *testing.T) {
	taken := encodeBackup(t, []byte("the state"))
	for at := range taken {
		_, err := Check(bytes.NewReader(taken[:at]))
		switch {
		case at == 0:
			require.ErrorIs(t, err, ErrFormat)
		default:
			require.ErrorIs(t, err, ErrCut, "cut to %d bytes", at)
			require.ErrorIs(t, err, ErrDamaged)
		}
		flipped := bytes.Clone(taken)
		flipped[at] ^= 0x10
		_, err = Check(bytes.NewReader(flipped))
		switch {
		case at < len(magic):
			require.ErrorIs(t, err, ErrFormat)
		case at == len(magic):
			require.ErrorIs(t, err, ErrVersion)
			require.ErrorContains(t, err, "format 17, but this version reads up to 2")
		default:
			require.ErrorIs(t, err, ErrDamaged, "byte %d", at)
		}
	}
	_, err := Check(bytes.NewReader(append(bytes.Clone(taken), 0)))
	require.ErrorIs(t, err, ErrDamaged)
}

func TestSpliceOfTwoBackupsIsDetected(t *testing.T) {
	one, other := encodeBackup(t, []byte("state one")), encodeBackup(t, []byte("state two"))
	require.Len(t, other, len(one))
	for at := len(magic) + 1; at < len(one); at++ {
		mixed := append(bytes.Clone(one[:at]), other[at:]...)
		if !bytes.Equal(mixed, one) && !bytes.Equal(mixed, other) {
			_, err := Check(bytes.NewReader(mixed))
			require.ErrorIs(t, err, ErrDamaged, "cut at %d", at)
		}
	}
}

func TestWriterRejectsContentsThatContradictTheInfo(t *testing.T) {
	info, blocks := exampleContents([]byte("abc"))
	w, err := NewWriter(io.Discard, info)
	require.NoError(t, err)
	require.ErrorIs(t, w.WriteBlock(blocks[0]), ErrDamaged, "the state is missing")
	_, err = w.Write([]byte("abcd"))
	require.ErrorContains(t, err, "longer than")
	_, err = w.Write([]byte("abd"))
	require.NoError(t, err)
	_, err = w.Close()
	require.ErrorIs(t, err, ErrDamaged)

	w, err = NewWriter(io.Discard, info)
	require.NoError(t, err)
	_, err = w.Write([]byte("abc"))
	require.NoError(t, err)
	require.ErrorContains(t, w.WriteBlock(blocks[1]), "does not continue the log")
	_, err = w.Close()
	require.ErrorContains(t, err, "the last entry is 40, but Info.Last is 43")
}

func TestCreateFileIsAtomic(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "daily.backup")
	names := func() (all []string) {
		entries, err := os.ReadDir(dir)
		require.NoError(t, err)
		for _, e := range entries {
			all = append(all, e.Name())
		}
		return all
	}
	yesterday := encodeBackup(t, []byte("yesterday"))
	require.NoError(t, CreateFile(path, func(to io.Writer) error {
		_, err := to.Write(yesterday)
		require.NotContains(t, names(), "daily.backup")
		return err
	}))
	stat, err := os.Stat(path)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), stat.Mode().Perm())

	err = CreateFile(path, func(to io.Writer) error {
		_, err := to.Write([]byte("half"))
		return errors.Join(err, &os.PathError{Op: "write", Path: path, Err: syscall.ENOSPC})
	})
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.ErrorContains(t, err, "Free some space on its disk")
	require.Equal(t, []string{"daily.backup"}, names(), "nothing is left of the second one")
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, yesterday, content)
	require.ErrorContains(t, CreateFile(dir, nil), "not a regular file")
	config := filepath.Join(dir, "cluster.toml")
	for _, other := range []string{"[cluster]", "17\n"} {
		require.NoError(t, os.WriteFile(config, []byte(other), 0o600))
		require.ErrorContains(t, CreateFile(config, nil), "exists and is not a backup")
	}
}

func TestErrorsIncludeThePathAndAdvice(t *testing.T) {
	taken := encodeBackup(t, []byte("the state"))
	newer := bytes.Clone(taken)
	newer[len(magic)] = setVersion + 1
	for want, content := range map[string][]byte{
		"it ends too early, after 100 bytes; use another copy of it, or another backup":      taken[:100],
		"newer version of oarlock: format 3, but this version reads up to 2; update oarlock": newer,
		"not a backup of oarlock": []byte("#!/bin/sh\necho hello\n"),
		"not a backup of oarlock: it is compressed with gzip; unpack it": []byte("\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03"),
	} {
		path := filepath.Join(t.TempDir(), "x.backup")
		require.NoError(t, os.WriteFile(path, content, 0o600))
		_, err := CheckFile(path)
		require.ErrorContains(t, err, path+": ")
		require.ErrorContains(t, err, want)
	}
	_, err := CheckFile(filepath.Join(t.TempDir(), "none"))
	require.ErrorIs(t, err, os.ErrNotExist)
}

func TestDamagedLengthDoesNotLoadTheRestOfTheFile(t *testing.T) {
	whole := encodeBackup(t, []byte("state"))
	for at := len(magic) + 1; at < len(whole); at += frameHeaderBytes + int(binary.BigEndian.Uint32(whole[at+8:])) {
		damaged := append(bytes.Clone(whole), make([]byte, 4*stateFrameBytesMax)...)
		damaged[at+8] ^= 0x40
		file := bytes.NewReader(damaged)
		_, err := Check(file)
		require.ErrorIs(t, err, ErrDamaged)
		require.Positive(t, file.Len(), "the frame at byte %d", at)
	}
}

func FuzzReader(f *testing.F) {
	f.Add([]byte("the state"), byte(1))
	f.Fuzz(func(t *testing.T, input []byte, kind byte) {
		// The input is tried as a whole backup, and then as one frame with a valid checksum, which reaches the code
		// after the checksum test.
		_, err := Check(bytes.NewReader(input))
		if err != nil && !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrFormat) && !errors.Is(err, ErrVersion) {
			t.Fatal(err)
		}
		var out bytes.Buffer
		info, _ := exampleContents(input)
		w, err := NewWriter(&out, info)
		if err != nil {
			t.Fatal(err)
		}
		if err := w.writeFrame(frameKind(kind), input); err != nil {
			t.Fatal(err)
		}
		if _, err := Check(&out); !errors.Is(err, ErrDamaged) {
			t.Fatal(fmt.Errorf("a backup without an end was taken for whole: %w", err))
		}
	})
}
