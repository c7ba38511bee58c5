package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestUntilReadsCommonFormsAndGuessesNoInstant(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)
	for _, text := range []string{
		"2026-01-31T14:05:00Z", "2026-01-31T14:05Z", "2026-01-31 14:05:00 UTC", "2026-01-31 15:05:00+01:00", "2026-01-31 9:05:00.000 -0500",
		"2026-01-31 16:05:00+02", "2026-01-31 15:05", "2026-01-31T15:05:00",
	} {
		got, _, err := parseTime(text, berlin)
		require.NoError(t, err, text)
		require.Equal(t, "2026-01-31T14:05:00Z", formatExactTime(got), text)
	}
	for text, want := range map[string]string{
		"2026-10-25 02:30":        "write 2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00",
		"2026-03-29 02:30":        "skipped it",
		"2026-01-31 14:05:00 CST": "is neither",
		"2026-02-31 14:05":        "is neither",
	} {
		_, _, err := parseTime(text, berlin)
		require.ErrorContains(t, err, want, text)
	}
}

func TestMistakesWithBackupsAndArchivesNameTheWayOut(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, dir := newTestCluster(t, 1), t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "old"), 0o700))
	pattern := filepath.Join(dir, "{cluster}")
	oarlock(t, "backup", "--info", pattern).fails(t, exitUsage, "replace {cluster}", filepath.Join(dir, "old"))
	oarlock(t, "backup", filepath.Join(dir, "new.backup"), c.path).fails(t, exitUsage, "CONFIG must come first")
	oarlock(t, "archive", dir, c.path).fails(t, exitUsage, "CONFIG must come first")
}

func TestApplicationNameCannotForgeALine(t *testing.T) {
	require.Equal(t, `"a\nverified", version "1\t2"`, describeApplication("a\nverified", "1\t2"))
}
