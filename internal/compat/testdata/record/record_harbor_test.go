package compat

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
)

type (
	firstHarbor struct {
		Visitors oarlock.Table[uint64, string]
		Ships    oarlock.Table[string, firstShip]
		Berths   oarlock.Table[berth, struct{}]
		Tides    oarlock.Timers
		Calls    int
	}
	firstShip struct {
		Flag string
		Hull
	}
)

func (h *firstHarbor) dock(_ oarlock.Entry, n int) (string, error) {
	name, hull, place := arrival(n)
	h.Calls++
	h.Visitors.Put(uint64(n), name)
	h.Ships.Put(name, firstShip{"blue", hull})
	h.Berths.Put(place, struct{}{})
	return name, nil
}

// restoreFirstHarbor leaves a store of the first release in dir, which has come from a restore.backup.
func restoreFirstHarbor(t *testing.T, dir, storage string) {
	first := oarlock.NewModel(&firstHarbor{}, (*firstHarbor).dock).Named("harbor").OnTimer("Tides", func(*firstHarbor, oarlock.Entry, string) {})
	s := startHarbor(t, t.TempDir(), tablesIn(storage), first.New())
	for n := range 12 {
		_, err := first.Propose(s.ctx, s.Node, n)
		require.NoError(t, err)
	}
	require.NoError(t, os.Mkdir(filepath.Join(dir, "data"), 0o700))
	_, err := s.BackupFile(s.ctx, filepath.Join(dir, "data", "restore.backup"), oarlock.BackupOptions{})
	require.NoError(t, err)
	require.NoError(t, s.Close())
	require.NoError(t, startHarbor(t, dir, tablesIn(storage), first.New()).Close())
}

func TestRecordHarbor(t *testing.T) {
	for _, storage := range []string{"memory", "disk"} {
		dir, model := t.TempDir(), newHarborModel()
		restoreFirstHarbor(t, dir, storage)
		s := startHarbor(t, dir, tablesIn(storage), model.New())
		require.Eventually(t, func() bool { return s.Status().Version == 2 }, time.Minute, 10*time.Millisecond)
		session, err := s.Server().OpenSession(s.ctx, 1)
		require.NoError(t, err)
		var calls []sessionCall
		for n := 12; n < 24; n++ {
			if n == 18 && storage == "disk" {
				require.NoError(t, s.Server().TakeSnapshot(s.ctx, 1))
			}
			calls = append(calls, s.execute(sessionCall{call: call{1, model.Encode(n)}, Session: session, Sequence: uint64(len(calls) + 1)}))
		}
		// A backup takes a snapshot, so it comes from a copy of the store.
		require.NoError(t, s.Server().CloseNow())
		require.NoError(t, s.Close())
		copied := t.TempDir()
		require.NoError(t, os.CopyFS(copied, os.DirFS(dir)))
		s = startHarbor(t, copied, tablesIn(storage), model.New())
		_, err = s.Client().Check(s.ctx, client.CheckDismiss) // One executable has run both releases, which looks like a faulty restore.
		require.NoError(t, err)
		_, err = s.BackupFile(s.ctx, filepath.Join(dir, "last.backup"), oarlock.BackupOptions{})
		require.NoError(t, err)
		require.NoError(t, s.Close())
		writeZip(t, dir, filepath.Join(*to, "harbor-"+storage+".zip"))

		text, err := json.MarshalIndent(continueHarbor(t, dir, tablesIn(storage), calls), "", "\t")
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(*to, "harbor-"+storage+".json"), append(text, '\n'), 0o644))
	}
}
