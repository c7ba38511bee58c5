package apply

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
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
				_, err := check.Compare([]statemachine.Entry{{Index: 3}}, [][]byte{[]byte(result)})
				return err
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
		_, err := check.Compare([]statemachine.Entry{{Index: 3}}, [][]byte{[]byte(result)})
		return err
	}
	require.NoError(t, run(0, "own"))
	require.NoError(t, run(2, "from another cluster's backup"))
	require.Error(t, run(1, "changed"), "the restore of a start keeps the check")
}

type textSnapshot struct{ *strings.Reader }

func (textSnapshot) Close() error { return nil }

func TestResultCheckOnlyWarnsIfSnapshotsProveAnEmptyStart(t *testing.T) {
	for _, c := range []struct {
		name         string
		first, again []string // the snapshots of a run, beginning with that of its start
		isProved     bool
	}{
		{"equal starts", []string{"empty", "used"}, []string{"empty"}, true},
		{"a start with the old state", []string{"empty", "used"}, []string{"used"}, false},
		{"snapshots that leave out the state", []string{"empty", "empty"}, []string{"empty"}, false},
		{"a restore of a used state", []string{"empty", "restore used"}, []string{"empty"}, true},
		{"a restore of the unused state", []string{"empty", "empty"}, []string{"empty", "restore empty"}, false},
		{"no snapshot of the first start", nil, []string{"empty", "used"}, false},
		{"no snapshot of this start", []string{"empty", "used"}, nil, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.WriteFile(filepath.Join(dir, "identity"), []byte("one"), 0o600))
			run := func(snapshots []string, result string) (string, error) {
				check := NewResultCheck(dir, 7)
				check.Load()
				defer check.Close()
				for _, text := range snapshots {
					if restored, isRestore := strings.CutPrefix(text, "restore "); isRestore {
						check.Restoring()
						require.NoError(t, check.WatchRestore(strings.NewReader(restored), func(r io.Reader) error {
							_, err := io.Copy(io.Discard, r)
							return err
						}))
						continue
					}
					_, err := check.Watch(textSnapshot{strings.NewReader(text)}, check.TakeStart()).WriteTo(io.Discard)
					require.NoError(t, err)
				}
				return check.Compare([]statemachine.Entry{{Index: 3}}, [][]byte{[]byte(result)})
			}
			warning, err := run(c.first, "\x01a")
			require.NoError(t, err)
			require.Empty(t, warning)
			for range 2 {
				warning, err = run(c.again, "\x01b")
				if c.isProved {
					require.NoError(t, err)
					require.Contains(t, warning, "padding")
				} else {
					require.ErrorContains(t, err, "padding")
				}
			}
		})
	}
}

// The snapshots of both runs are equal, but leave out a counter, which the second run may have kept.
func TestResultCheckTellsStrayBytesFromACounterThatSnapshotsLeaveOut(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	stray := func(count int) []byte {
		return binary.LittleEndian.AppendUint64(nil, random.Uint64())[:count]
	}
	var padding byte // It makes a struct look like text in the second run.
	forms := []struct {
		result   func(counter uint32) []byte
		hasStray bool
	}{
		{func(n uint32) []byte { return fmt.Appendf(nil, "the total is %d\n", n) }, false},
		{func(n uint32) []byte { return fmt.Appendf(nil, "größe %d\x00", n) }, false},
		{func(n uint32) []byte { return make([]byte, n) }, false},
		{func(n uint32) []byte { return append(binary.LittleEndian.AppendUint32(nil, n), stray(4)...) }, true},
		{func(n uint32) []byte { return append(append([]byte{byte(n % 8)}, stray(3)...), 5, 0, 0, 0) }, true},
		{func(n uint32) []byte { return append(fmt.Appendf(nil, "%d left\x00", n%10), stray(8)...) }, true},
		{func(n uint32) []byte { return []byte{'A' + byte(n%8), padding, 100, 0} }, true},
	}
	for range 60 {
		dir, form := t.TempDir(), forms[random.IntN(len(forms))]
		require.NoError(t, os.WriteFile(filepath.Join(dir, "identity"), []byte("one"), 0o600))
		first, kept := random.Uint32N(1000), random.Uint32N(2)*(1+random.Uint32N(7))
		run := func(counter uint32) (warnings int, err error) {
			check := NewResultCheck(dir, 7)
			check.Load()
			defer check.Close()
			for _, text := range []string{"empty", "used"} {
				_, err := check.Watch(textSnapshot{strings.NewReader(text)}, check.TakeStart()).WriteTo(io.Discard)
				require.NoError(t, err)
			}
			// Only the last result shows the counter, so an earlier warning must not end the check.
			for index, result := range [][]byte{form.result(0), form.result(0), form.result(counter)} {
				warning, err := check.Compare([]statemachine.Entry{{Index: uint64(index + 1)}}, [][]byte{result})
				if err != nil {
					return warnings, err
				}
				if warning != "" {
					warnings++
				}
			}
			return warnings, nil
		}
		padding = 0
		_, err := run(first)
		require.NoError(t, err)
		padding = 'U'
		warnings, err := run(first + kept)
		require.Equal(t, kept != 0, err != nil, "%q: %v", form.result(first), err)
		require.Equal(t, form.hasStray, warnings == 1)
	}
}
