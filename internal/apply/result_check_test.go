package apply

import (
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
)

func TestResultCheckRejectsAChangedResultOnlyForTheSameStoreAndProgram(t *testing.T) {
	for _, c := range []struct {
		name, identity, result string
		program, group         uint64
		rejected               bool
	}{
		{name: "same result", identity: "one", program: 7, result: "a"},
		{name: "changed result", identity: "one", program: 7, result: "b", rejected: true},
		{name: "other program", identity: "one", program: 8, result: "b"},
		{name: "other store", identity: "two", program: 7, result: "b"},
		{name: "other group", identity: "one", program: 7, group: 2, result: "b"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			run := func(check *ResultCheck, identity, result string) error {
				require.NoError(t, os.WriteFile(filepath.Join(dir, "identity"), []byte(identity), 0o600))
				check.Load()
				defer check.Close()
				return check.Compare([]statemachine.Entry{{Index: 3}}, [][]byte{[]byte(result)})
			}
			require.NoError(t, run(NewResultCheck(dir, 7), "one", "a"))
			saved, err := os.ReadFile(filepath.Join(dir, "results.json"))
			require.NoError(t, err)
			require.Equal(t, fmt.Sprintf(`{"store":%d,"program":7,"results":[{"index":3,"sum":3251651376}]}`,
				crc32.Checksum([]byte("one"), castagnoli)), string(saved), "the file format is released")

			check := NewResultCheck(dir, c.program)
			if c.group != 0 {
				check = check.ForGroup(c.group)
			}
			if err := run(check, c.identity, c.result); c.rejected {
				require.ErrorContains(t, err, "entry 3 has a different result")
				require.ErrorContains(t, err, "results_vary", "a way out that changes no file")
			} else {
				require.NoError(t, err)
			}
		})
	}
}

func TestResultCheckIgnoresEntriesAfterALaterRestore(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "identity"), []byte("one"), 0o600))
	run := func(restores int, result string) error {
		check := NewResultCheck(dir, 7)
		check.Load()
		defer check.Close()
		for range restores {
			check.Restoring()
		}
		return check.Compare([]statemachine.Entry{{Index: 3}}, [][]byte{[]byte(result)})
	}
	require.NoError(t, run(0, "own"))
	require.NoError(t, run(2, "from another cluster's backup"))
	require.Error(t, run(1, "changed"), "the restore of a start keeps the check")
}
