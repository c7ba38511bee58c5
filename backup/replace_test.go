package backup

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// backupShape describes a backup with an empty state. Its entries after the snapshot have the given term.
type backupShape struct {
	cluster        byte
	history        string
	group          raft.GroupID
	snapshot, last raft.Index
	term           raft.Term
}

func (s backupShape) encode(t *testing.T) []byte {
	var out bytes.Buffer
	w, err := NewWriter(&out, Info{
		Cluster: raft.ClusterID{s.cluster}, History: s.history, Taken: time.Now(), Last: s.last,
		Snapshot: raft.SnapshotMeta{Group: s.group, Index: s.snapshot, Term: 1},
	})
	require.NoError(t, err)
	var chain uint64
	for index := s.snapshot + 1; index <= s.last; index++ {
		meta := raft.BlockMeta{Group: s.group, First: index, Count: 1, Term: s.term, Kind: raft.KindNoOp, Chain: chain}
		b := raft.NewBlock(meta, raft.AppendEntry(make([]byte, raft.BlockHeaderSize), nil))
		require.NoError(t, w.WriteBlock(b))
		chain = b.ChainAfter()
	}
	_, err = w.Close()
	require.NoError(t, err)
	return out.Bytes()
}

func writing(content []byte) func(io.Writer) error {
	return func(to io.Writer) error {
		_, err := to.Write(content)
		return err
	}
}

func requireFiles(t *testing.T, dir string, want ...string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	require.ElementsMatch(t, want, names)
}

func TestRandomBackupsReplaceOnlyOlderOnesOfTheSameGroup(t *testing.T) {
	t.Parallel()
	dir, random := t.TempDir(), rand.New(rand.NewPCG(1, 0))
	path := filepath.Join(dir, "daily")
	draw := func() backupShape {
		s := backupShape{cluster: byte(1 + random.IntN(8)/7), group: raft.GroupID(1 + random.IntN(8)/7), term: 1}
		s.history = []string{"", "a", "a", "b"}[random.IntN(4)]
		s.snapshot = raft.Index(1 + random.IntN(3))
		if s.last = s.snapshot + raft.Index(random.IntN(4)); s.last > s.snapshot {
			s.term += raft.Term(random.IntN(2))
		}
		return s
	}
	outcomes := make(map[string]int)
	for range 120 {
		old, next := draw(), draw()
		want, content := old.encode(t), next.encode(t)
		require.NoError(t, os.WriteFile(path, want, 0o600))
		outcome := ""
		switch {
		case old.cluster != next.cluster:
			outcome = "not of cluster"
		case old.group != next.group:
			outcome = "not of group"
		case len(old.history+next.history) == 2 && old.history != next.history:
			outcome = "created with the same id"
		case old.last > next.last:
			outcome = "newer backup: it ends at entry"
		case old.term > next.term && next.snapshot < old.last: // a snapshot is committed, so it is never the discarded branch
			outcome = "newer backup: it ends in term"
		}
		outcomes[outcome]++
		err, story := CreateFile(path, writing(content)), fmt.Sprintf("%+v over %+v", next, old)
		if outcome == "" {
			require.NoError(t, err, story)
			want = content
		} else {
			require.ErrorIs(t, err, ErrExists, story)
			require.ErrorContains(t, err, outcome, story)
		}
		got, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, want, got, story)
		requireFiles(t, dir, "daily")
	}
	require.Len(t, outcomes, 6)
}

func TestOnlyReplaceFileOverwritesAFileThatCannotBeCompared(t *testing.T) {
	t.Parallel()
	good := backupShape{cluster: 1, group: 1, snapshot: 5, last: 5}.encode(t)
	future, damaged := bytes.Clone(good), bytes.Clone(good)
	future[len(magic)] = 200
	damaged[30] ^= 1
	path := filepath.Join(t.TempDir(), "daily")
	for _, old := range [][]byte{future, damaged, []byte("notes")} {
		require.NoError(t, os.WriteFile(path, old, 0o600))
		require.ErrorIs(t, CreateFile(path, nil), ErrExists)
		require.NoError(t, ReplaceFile(path, writing(good)))
	}
	require.ErrorIs(t, CreateFile(path, writing(nil)), ErrExists, "an empty file must not replace a backup")
	for _, old := range [][]byte{nil, good[:20], good[:len(good)-1]} {
		require.NoError(t, os.WriteFile(path, old, 0o600))
		require.NoError(t, CreateFile(path, writing(good)))
	}
	require.ErrorContains(t, ReplaceFile(filepath.Dir(path), nil), "not a regular file")
}

func TestSlowBackupDoesNotReplaceANewerOneThatFinishedFirst(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "daily")
	err := CreateFile(path, func(to io.Writer) error {
		require.NoError(t, CreateFile(path, writing(backupShape{cluster: 1, group: 1, snapshot: 6, last: 6}.encode(t))))
		return writing(backupShape{cluster: 1, group: 1, snapshot: 5, last: 5}.encode(t))(to)
	})
	require.ErrorIs(t, err, ErrExists, "the second writer must also have left the first one's partial file alone")
	requireFiles(t, dir, "daily")
}

func TestNextBackupRemovesThePartialFilesOfKilledWriters(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	content := backupShape{cluster: 1, group: 1, snapshot: 5, last: 5}.encode(t)
	leave := func(name string, content []byte, age time.Duration) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
		require.NoError(t, os.Chtimes(filepath.Join(dir, name), time.Time{}, time.Now().Add(-age)))
	}
	leave(".tuesday.1.partial", content[:40], 0)
	leave(".tuesday.2.partial", nil, 0)
	leave(".monday.3.partial", content[:40], 24*time.Hour)
	leave(".hourly.4.partial", content[:40], 0)
	leave(".video.5.partial", []byte("another program's file"), 24*time.Hour)
	leave(".tuesday.notes.partial", content, 24*time.Hour)
	require.NoError(t, CreateFile(filepath.Join(dir, "tuesday"), writing(content)))
	requireFiles(t, dir, "tuesday", ".hourly.4.partial", ".video.5.partial", ".tuesday.notes.partial")
}
