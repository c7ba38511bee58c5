package hashicorp_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/hashicorp"
)

func TestThreeNodesServeEveryKeyOfAnImportedCluster(t *testing.T) {
	t.Parallel()
	ctx, file := testContext(t), filepath.Join(t.TempDir(), "imported.backup")
	old := newOldCluster(t, 10)
	require.NoError(t, old.write(150).Snapshot().Error())
	want := old.write(50).journal.current()
	options := hashicorp.ImportOptions{Application: "journal", Dirs: old.dirs}
	_, err := hashicorp.Import(ctx, file, newJournal(), options)
	require.ErrorIs(t, err, hashicorp.ErrRunning)
	require.NoFileExists(t, file)

	old.stopAll()
	before := fingerprint(t, old.dirs)
	imported, err := hashicorp.Import(ctx, file, newJournal(), options)
	require.NoError(t, err)
	require.Equal(t, before, fingerprint(t, old.dirs))
	require.Equal(t, oldConfiguration(), imported.Configuration)
	require.GreaterOrEqual(t, imported.Index, want.Index)
	require.Equal(t, []any{"journal", imported.Index}, []any{imported.Backup.Application, uint64(imported.Backup.Last)})
	_, err = hashicorp.Import(ctx, file, newJournal(), options)
	require.ErrorIs(t, err, backup.ErrExists)

	members := startMembers(ctx, t, false, func(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Restore(o, file) })
	require.Len(t, want.Values, 97)
	for _, m := range members {
		require.Equal(t, want, m.read(ctx, t))
	}
	result, err := members[2].machine.Apply(ctx, members[2].Node, []byte("key1=new"))
	require.NoError(t, err)
	require.Greater(t, result.Index, imported.Index)
	require.Equal(t, want.Values["key1"], result.Response.(*receipt).previous)
}

// importState imports directories, and returns the state that the FSM has afterwards.
func importState(t *testing.T, o hashicorp.ImportOptions, batching bool) (journalState, hashicorp.Imported, error) {
	j, file := newJournal(), filepath.Join(t.TempDir(), "imported.backup")
	imported, err := hashicorp.Import(context.Background(), file, j.asFSM(batching), o)
	if err != nil {
		require.NoFileExists(t, file)
	}
	return j.current(), imported, err
}

// disturb performs one random step. Afterwards, a majority is running and connected.
func (c *oldCluster) disturb(random *rand.Rand) {
	c.catchUp()
	leader, picked := c.write(1+random.IntN(20)), c.servers[random.IntN(3)]
	snapshotAll := func() {
		for _, s := range c.servers {
			if s.Raft != nil && random.IntN(4) > 0 {
				_ = s.Snapshot().Error() // A server may have nothing new.
			}
		}
	}
	switch random.IntN(5) {
	case 0:
		snapshotAll()
	case 1:
		_ = leader.LeadershipTransfer().Error() // A failed transfer is as good a disturbance.
	case 2: // The server falls behind, and may need a snapshot.
		c.stop(picked)
		c.write(1 + random.IntN(20))
		snapshotAll()
		c.start(picked)
	default: // The leader appends entries that are never committed.
		c.isolate(leader)
		var futures []raft.ApplyFuture
		for range 1 + random.IntN(40) {
			_, future := c.propose(leader)
			futures = append(futures, future)
		}
		for _, future := range futures {
			_ = future.Error() // Whether a command counts as acknowledged does not matter to the oracle.
		}
		c.write(1 + random.IntN(10))
		snapshotAll()
	}
}

// The oracles are the acknowledged commands, and the commands that each old server has executed. Every majority of the
// directories must give a state that agrees with both.
func TestImportOfARandomHistoryKeepsEveryAcknowledgedWrite(t *testing.T) {
	t.Parallel()
	first := testSeed(t)
	for run := range uint64(3) {
		t.Run(fmt.Sprint(first+run), func(t *testing.T) {
			t.Parallel()
			random := rand.New(rand.NewPCG(first+run, 0))
			old := newOldCluster(t, []uint64{0, 3, 1000}[random.IntN(3)])
			for range 2 + random.IntN(5) {
				old.disturb(random)
			}
			old.stopAll()
			before := fingerprint(t, old.dirs)
			for _, omitted := range append(slices.Clone(oldIDs), "") {
				dirs := maps.Clone(old.dirs)
				delete(dirs, omitted)
				state, imported, err := importState(t, hashicorp.ImportOptions{Dirs: dirs}, random.IntN(2) == 0)
				require.NoError(t, err, "without %q", omitted)
				require.GreaterOrEqual(t, imported.Index, state.Index)
				unanswered := func(command string) bool { return !slices.Contains(old.acknowledged, command) }
				require.Equal(t, old.acknowledged, slices.DeleteFunc(slices.Clone(state.Commands), unanswered), "without %q", omitted)
				for _, s := range old.servers {
					executed := s.journal.current().Commands
					require.LessOrEqual(t, len(executed), len(state.Commands))
					require.Equal(t, strings.Join(executed, "\n"), strings.Join(state.Commands[:len(executed)], "\n"), "server %s, without %q", s.id, omitted)
				}
			}
			require.Equal(t, before, fingerprint(t, old.dirs))

			// With the logs in stores of their own, the import gives the same state or names such a store.
			want, _, err := importState(t, hashicorp.ImportOptions{Dirs: old.dirs, LogFile: "raft.db"}, false)
			require.NoError(t, err)
			moved := []string{"log.db", "log/entries.db", "a/b/raft.db"}[random.IntN(3)]
			for _, dir := range old.dirs {
				moveLog(t, dir, moved)
			}
			for _, logFile := range []string{"", moved} {
				state, _, err := importState(t, hashicorp.ImportOptions{Dirs: old.dirs, LogFile: logFile}, false)
				if err != nil && logFile != moved {
					require.Regexp(t, regexp.QuoteMeta(moved)+" ends at entry|raft.db has no entries", err.Error())
					continue
				}
				require.NoError(t, err)
				require.Equal(t, want, state, "LogFile %q", logFile)
			}
		})
	}
}

// moveLog gives a server's log another path, and leaves a raft.db without entries.
func moveLog(t *testing.T, dir, to string) {
	require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, to)), 0o700))
	require.NoError(t, os.Rename(filepath.Join(dir, "raft.db"), filepath.Join(dir, to)))
	require.NoError(t, openStore(t, filepath.Join(dir, "raft.db"), storeV2).Close())
}

// raft-wal 0.4.0 has written testdata/wal. The log ends at entry 9, and its newest segment begins at entry 7.
func TestImportRefusesToMissTheEntriesOfAnotherStore(t *testing.T) {
	t.Parallel()
	withWAL := func(dir string) {
		require.NoError(t, os.CopyFS(filepath.Join(dir, "wal"), os.DirFS("testdata/wal")))
		locked := openStore(t, filepath.Join(dir, "wal", "wal-meta.db"), storeV2) // as after a conversion in this process
		t.Cleanup(func() { require.NoError(t, locked.Close()) })
	}
	withLink := func(to string) func(string) {
		return func(dir string) {
			require.NoError(t, os.Mkdir(filepath.Join(dir, "disks"), 0o700))
			require.NoError(t, os.Symlink(to, filepath.Join(dir, "disks", "log")))
		}
	}
	withDamagedWAL := func(dir string) {
		withWAL(dir)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "wal", "00000000000000000008-0000000000000009.wal"), []byte("unknown format"), 0o600))
	}
	withTornWAL := func(dir string) {
		withWAL(dir)
		newest := filepath.Join(dir, "wal", "00000000000000000007-0000000000000001.wal")
		content, err := os.ReadFile(newest)
		require.NoError(t, err)
		copy(content[(len(strings.TrimRight(string(content), "\x00"))+7)&^7:], "garbage!")
		require.NoError(t, os.WriteFile(newest, content, 0o600))
	}
	nine := slices.Repeat([]uint64{2}, 9)
	other := writeServer(t, storeV1, nine...)
	for name, c := range map[string]struct {
		entries, snapshot int
		add               func(dir string)
		refusal           string
	}{
		"nothing else":                 {0, 4, func(string) {}, "raft.db has no entries"},
		"a link to itself":             {0, 4, withLink(".."), "raft.db has no entries"},
		"a later bolt log":             {0, 8, withLink(other), "raft.db ends at entry 9"},
		"a log that was given up":      {2, 4, withLink(other), "raft.db ends at entry 9"},
		"a bolt log in the snapshot":   {0, 9, withLink(other), "raft.db has no entries"},
		"the log of another group":     {5, 4, withLink(other), ""},
		"a link to a missing disk":     {0, 4, withLink("missing"), "the search for another log has failed"},
		"that link beside a used log":  {5, 4, withLink("missing"), ""},
		"a later raft-wal":             {0, 8, withWAL, "wal ends at entry 9"},
		"a raft-wal, partly converted": {8, 4, withWAL, "wal ends at entry 9"},
		"a raft-wal, converted":        {9, 4, withWAL, ""},
		"a raft-wal in the snapshot":   {0, 9, withWAL, "raft.db has no entries"},
		"a torn raft-wal":              {5, 4, withTornWAL, "wal ends at entry 9"},
		"a torn raft-wal, converted":   {9, 4, withTornWAL, ""},
		"a raft-wal, damaged late":     {5, 4, withDamagedWAL, "wal ends at entry 7"},
		"an unreadable raft-wal":       {0, 9, withDamagedWAL, "unknown version"},
	} {
		dir := writeServer(t, storeV2, nine[:c.entries]...)
		writeSnapshot(t, dir, uint64(c.snapshot), 2)
		c.add(dir)
		_, imported, err := importState(t, dirsOf(dir), false)
		if c.refusal != "" {
			require.ErrorContains(t, err, c.refusal, name)
			named := dirsOf(dir)
			named.LogFile = "raft.db"
			_, again, namedErr := importState(t, named, false)
			if strings.HasPrefix(c.refusal, "wal ends") {
				require.ErrorContains(t, namedErr, c.refusal, name)
				continue
			}
			require.ErrorContains(t, err, "set ImportOptions.LogFile", name)
			imported, err = again, namedErr
		}
		require.NoError(t, err, name)
		require.EqualValues(t, max(c.entries, c.snapshot), imported.Index, name)
	}
}

// writeServer makes a server's directory. terms has the term of each entry from index 1 on, or 0 for an entry that the
// log lacks. Entry 1 is the configuration.
func writeServer(t *testing.T, kind int, terms ...uint64) string {
	dir := t.TempDir()
	var logs []*raft.Log
	for i, term := range terms {
		log := &raft.Log{Index: uint64(i + 1), Term: term, Data: fmt.Appendf(nil, "entry%d=term%d", i+1, term), AppendedAt: time.Unix(1e9, 5)}
		if i == 0 {
			log.Type, log.Data = raft.LogConfiguration, raft.EncodeConfiguration(oldConfiguration())
		}
		if term != 0 {
			logs = append(logs, log)
		}
	}
	store := openStore(t, filepath.Join(dir, "raft.db"), kind)
	require.NoError(t, errors.Join(store.StoreLogs(logs), store.Close()))
	return dir
}

// writeSnapshot adds a snapshot whose state has the one command "snapshot", and returns its directory.
func writeSnapshot(t *testing.T, dir string, index, term uint64) string {
	store, err := raft.NewFileSnapshotStore(dir, 5, io.Discard)
	require.NoError(t, err)
	_, transport := raft.NewInmemTransport("")
	sink, err := store.Create(1, index, term, oldConfiguration(), 1, transport)
	require.NoError(t, err)
	_, err = fmt.Fprintf(sink, `{"Values": {}, "Commands": ["snapshot"], "Index": %d}`, index)
	require.NoError(t, errors.Join(err, sink.Close()))
	return filepath.Join(dir, "snapshots", sink.ID())
}

func dirsOf(dirs ...string) hashicorp.ImportOptions {
	o := hashicorp.ImportOptions{Dirs: map[raft.ServerID]string{}, AllowMinority: len(dirs) == 1}
	for i, dir := range dirs {
		o.Dirs[oldIDs[i]] = dir
	}
	return o
}

func TestImportUsesTheLogThatWouldWinAnElection(t *testing.T) {
	t.Parallel()
	longer, newer := writeServer(t, storeV1, 1, 2, 2, 2, 2), writeServer(t, storeV2, 1, 2, 3)
	state, imported, err := importState(t, dirsOf(longer, newer), false)
	require.NoError(t, err)
	require.Equal(t, []string{"entry2=term2", "entry3=term3"}, state.Commands)
	require.Equal(t, []any{oldIDs[1], 2, 1}, []any{imported.Server, imported.Commands, imported.Unconfirmed})

	for _, dirs := range []map[raft.ServerID]string{{"node-a": longer}, {"node-a": longer, "not a voter": newer}} {
		_, _, err = importState(t, hashicorp.ImportOptions{Dirs: dirs}, false)
		require.ErrorIs(t, err, hashicorp.ErrMinority)
	}
	_, _, err = importState(t, dirsOf(longer, longer+"/."), false)
	require.ErrorContains(t, err, "the same directory")

	// The server has received a snapshot, and still has the entries of a deposed leader.
	writeSnapshot(t, longer, 3, 3)
	require.NoError(t, os.Mkdir(filepath.Join(longer, "snapshots", "9-9-9.tmp"), 0o700))
	state, imported, err = importState(t, dirsOf(longer), false)
	require.NoError(t, err)
	require.Equal(t, []string{"snapshot"}, state.Commands)
	require.Equal(t, uint64(3), imported.Index)
}

type configuredJournal struct {
	*journal
	stored map[uint64]raft.Configuration
}

func (j configuredJournal) StoreConfiguration(index uint64, c raft.Configuration) {
	j.stored[index] = c
}

func TestImportPassesAllFieldsOfEachKindOfStore(t *testing.T) {
	t.Parallel()
	for kind := range storeKinds {
		j := configuredJournal{newJournal(), map[uint64]raft.Configuration{}}
		dir := writeServer(t, kind, 1, 2)
		require.NoError(t, os.Rename(filepath.Join(dir, "raft.db"), filepath.Join(dir, "logs.dat")))
		require.NoError(t, openStore(t, filepath.Join(dir, "stable.dat"), kind).Close())
		_, err := hashicorp.Import(context.Background(), filepath.Join(t.TempDir(), "b"), j, dirsOf(dir))
		require.NoError(t, err)
		require.Equal(t, map[uint64]raft.Configuration{1: oldConfiguration()}, j.stored)
		require.Equal(t, []any{uint64(2), uint64(2)}, []any{j.logs[0].Index, j.logs[0].Term})
		require.True(t, j.logs[0].AppendedAt.Equal(time.Unix(1e9, 5)))

		// The second file must not pass for an empty log.
		writeSnapshot(t, dir, 1, 1)
		require.NoError(t, os.Truncate(filepath.Join(dir, "logs.dat"), 0))
		_, _, err = importState(t, dirsOf(dir), false)
		require.ErrorContains(t, err, "ImportOptions.LogFile")
	}
}

func replaceIn(t *testing.T, path, old, changed string) {
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Contains(t, string(content), old)
	require.NoError(t, os.WriteFile(path, []byte(strings.ReplaceAll(string(content), old, changed)), 0o600))
}

func TestImportRefusesDamagedDirectories(t *testing.T) {
	t.Parallel()
	for want, damage := range map[string]func(log, snapshot string){
		"does not match its checksum": func(_, s string) { replaceIn(t, s+"/state.bin", "snapshot", "snapshoT") },
		"has 3 bytes instead":         func(_, s string) { require.NoError(t, os.Truncate(s+"/state.bin", 3)) },
		"state.bin is missing":        func(_, s string) { require.NoError(t, os.Remove(s+"/state.bin")) },
		"meta.json cannot be decoded": func(_, s string) { require.NoError(t, os.Truncate(s+"/meta.json", 9)) },
		"meta.json describes entry 4": func(_, s string) { replaceIn(t, s+"/meta.json", `"Index":3`, `"Index":4`) },
		"there is no snapshot":        func(_, s string) { require.NoError(t, os.RemoveAll(s)) },
		"entries 2 to 2 are in neither": func(l, s string) {
			require.NoError(t, os.RemoveAll(s))
			writeSnapshot(t, filepath.Dir(l), 1, 1)
		},
		"does not begin as a bolt file": func(l, _ string) { require.NoError(t, os.Truncate(l, 0)) },
		"raft.db":                       func(l, _ string) { require.NoError(t, os.Truncate(l, int64(2*os.Getpagesize()))) },
		"entry 4 cannot be decoded":     func(l, _ string) { replaceIn(t, l, "Data", "Dada") },
		"entry 5 of term 2 differs":     func(l, _ string) { replaceIn(t, l, "entry5", "entry6") },
	} {
		dir := writeServer(t, storeV2, 0, 0, 2, 2, 2, 2)
		damage(filepath.Join(dir, "raft.db"), writeSnapshot(t, dir, 3, 2))
		_, _, err := importState(t, dirsOf(dir, writeServer(t, storeV1, 1, 2, 2, 2, 2)), false)
		require.ErrorIs(t, err, hashicorp.ErrDamaged, want)
		require.ErrorContains(t, err, want)
	}
	dir := writeServer(t, storeV2, 1, 2)
	cancelled, cancel := context.WithCancel(context.Background())
	cancel()
	_, err := hashicorp.Import(cancelled, filepath.Join(t.TempDir(), "b"), newJournal(), dirsOf(dir))
	require.ErrorIs(t, err, context.Canceled)
	replaceIn(t, filepath.Join(dir, "raft.db"), "entry2=", "entry2 ")
	_, _, err = importState(t, dirsOf(dir), false)
	require.ErrorContains(t, err, "the FSM has panicked")
}

func TestRandomDamageToOneLogOfThreeIsRefusedOrHarmless(t *testing.T) {
	t.Parallel()
	random, terms := rand.New(rand.NewPCG(testSeed(t), 0)), slices.Repeat([]uint64{2}, 80)
	o := dirsOf(writeServer(t, storeV2, terms...), writeServer(t, storeV2, terms...), writeServer(t, storeV1, terms...))
	want, _, err := importState(t, o, false)
	require.NoError(t, err)
	path, pageBytes := filepath.Join(o.Dirs[oldIDs[0]], "raft.db"), os.Getpagesize()
	intact, err := os.ReadFile(path)
	require.NoError(t, err)
	var pages []int // the offsets of the pages in use
	for at := 0; at < len(intact); at += pageBytes {
		if intact[at+8] != 0 {
			pages = append(pages, at)
		}
	}
	for round := range 100 {
		content, page := slices.Clone(intact), pages[random.IntN(len(pages))]
		switch random.IntN(5) {
		case 0:
			content = content[:page+random.IntN(pageBytes)]
		case 1:
			clear(content[page : page+pageBytes])
		case 2: // If the page is a branch, it becomes its own child.
			binary.NativeEndian.PutUint64(content[page+24:], uint64(page/pageBytes))
		case 3:
			content[page+random.IntN(64)] ^= 1 << random.IntN(8)
		default:
			content[page+random.IntN(pageBytes)] ^= 1 << random.IntN(8)
		}
		require.NoError(t, os.WriteFile(path, content, 0o600))
		if got, _, err := importState(t, o, false); err == nil {
			require.Equal(t, want, got, "round %d", round)
		} else {
			require.ErrorContains(t, err, path, "round %d", round)
		}
	}
}
