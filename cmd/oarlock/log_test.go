package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
)

func TestLogOfAStoppedServerIsReadWithoutChangingIt(t *testing.T) {
	for _, kind := range []string{config.LogSegments, config.LogPebble} {
		t.Run(kind, func(t *testing.T) {
			c := formatSingleServer(t, kind)
			data := c.DataDir(c.Members[0])
			withServer(t, c, data, func(put func(string, string)) {
				put("greeting", "hello")
				_, err := captureOutput(t, newLog(), "dump", data)
				require.ErrorIs(t, err, persistentlog.ErrInUse)
				require.ErrorContains(t, err, data)
			})
			other := filepath.Join(t.TempDir(), "other")
			require.NoError(t, os.CopyFS(other, os.DirFS(data)))
			require.NoError(t, os.Remove(filepath.Join(other, "log", "LOCK")), "a copy need not have it")
			before := readTree(t, data)

			text, err := captureOutput(t, newLog(), "dump", data)
			require.NoError(t, err)
			require.Regexp(t, `(?m)^\d+ +1 +command +\d+ +".*greeting.*hello.*"`, text)
			require.Contains(t, text, "members: 1 at "+c.Members[0].Address)
			lines, err := captureOutput(t, newLog(), "dump", data, "--json")
			require.NoError(t, err)
			var last entryView
			for _, line := range strings.Split(strings.TrimSpace(lines), "\n") {
				index := last.Index
				last = entryView{}
				require.NoError(t, json.Unmarshal([]byte(line), &last))
				require.Equal(t, index+1, last.Index)
			}
			text, err = captureOutput(t, newLog(), "verify", data)
			require.NoError(t, err)
			require.Contains(t, text, "all checksums match")
			text, err = captureOutput(t, newLog(), "diff", data, other)
			require.NoError(t, err)
			require.Contains(t, text, "are equal")
			require.Equal(t, before, readTree(t, data), "something was changed")
			require.NoFileExists(t, filepath.Join(other, "log", "LOCK"))
		})
	}
}

func TestLogDiffFindsTheFirstDifferentEntry(t *testing.T) {
	slowtest.Mark(t)
	c := formatSingleServer(t, config.LogSegments)
	data := c.DataDir(c.Members[0])
	withServer(t, c, data, func(put func(string, string)) {
		for range 9 {
			put("both", "have it")
		}
	})
	other := filepath.Join(t.TempDir(), "other")
	require.NoError(t, os.CopyFS(other, os.DirFS(data)))
	withServer(t, c, data, func(put func(string, string)) { put("only", "here") })
	text, err := captureOutput(t, newLog(), "diff", data, other)
	require.NoError(t, err)
	require.Contains(t, text, data+" continues up to entry")

	withServer(t, c, other, func(put func(string, string)) { put("only", "there"); put("more", "there") })
	text, err = captureOutput(t, newLog(), "diff", data, other)
	require.ErrorContains(t, err, "different committed entries")
	ours, err := captureOutput(t, newLog(), "dump", data, "--json")
	require.NoError(t, err)
	theirs, err := captureOutput(t, newLog(), "dump", other, "--json")
	require.NoError(t, err)
	first, others := 1, strings.Split(theirs, "\n")
	for _, line := range strings.Split(ours, "\n") {
		if line != others[first-1] {
			break
		}
		first++
	}
	require.Greater(t, first, 9)
	require.Contains(t, text, fmt.Sprintf("entry %d is the first that differs\n%s: term ", first, data))
}

func TestLogVerifyNamesTheOriginalDamagedFile(t *testing.T) {
	c := formatSingleServer(t, config.LogSegments)
	data := c.DataDir(c.Members[0])
	withServer(t, c, data, func(put func(string, string)) {
		put("k", strings.Repeat("v", 100_000))
		text, err := captureOutput(t, newSnapshot(), c.Path())
		require.NoError(t, err)
		require.Contains(t, text, "server 1: the newest snapshot includes entry ")
		put("k", "w")
	})
	snapshots, err := filepath.Glob(filepath.Join(data, "snapshots", "*", "*.snapshot"))
	require.NoError(t, err)
	require.NotEmpty(t, snapshots)
	flipBit(t, snapshots[0], 50_000)
	text, err := captureOutput(t, newLog(), "verify", data)
	require.ErrorContains(t, err, data+": the store is damaged (failed checks: 1)")
	require.Regexp(t, `snapshot of entry \d+: .*damaged`, text)

	segments, err := filepath.Glob(filepath.Join(data, "log", "segments", "*"))
	require.NoError(t, err)
	require.Len(t, segments, 1)
	flipBit(t, segments[0], 50_000) // this offset is inside the long value
	_, err = captureOutput(t, newLog(), "verify", data)
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.ErrorContains(t, err, segments[0])
	require.NotContains(t, err.Error(), "oarlock-recover-", "the copy is gone")
}

func TestLogDumpReadsAnOldStoreWithoutChangingIt(t *testing.T) {
	data := t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(data, "log"), os.DirFS("../../persistentlog/pebblelog/testdata/store-v1")))
	before := readTree(t, data)
	text, err := captureOutput(t, newLog(), "dump", data)
	require.NoError(t, err)
	require.Contains(t, text, "known to be committed up to")
	require.Equal(t, before, readTree(t, data))
}
