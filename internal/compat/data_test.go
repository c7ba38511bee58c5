package compat

import (
	"archive/zip"
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/server"
)

// forRecordedReleases runs a parallel subtest for the release first and for each later one.
func forRecordedReleases(t *testing.T, first string, test func(t *testing.T, version string)) {
	t.Parallel()
	all := Releases()
	for _, version := range all[slices.Index(all, first):] {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			test(t, version)
		})
	}
}

// unpack copies one kind of store that a release wrote into a new directory.
func unpack[R any](t *testing.T, version, kind string) (dir string, r R) {
	files, err := zip.OpenReader(filepath.Join("testdata", version, kind+".zip"))
	require.NoError(t, err)
	defer files.Close()
	dir = t.TempDir()
	require.NoError(t, os.CopyFS(dir, files))
	text, err := os.ReadFile(filepath.Join("testdata", version, kind+".json"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &r))
	return dir, r
}

// keepLevel is the setting with which a group rises only on request. Further commands then have the release's results, also
// where a higher level corrects those.
const keepLevel = "testing.keep_level"

func keepingLevel(with settings) settings {
	with[keepLevel] = "true"
	return with
}

func startWith(with settings) starter {
	return func(o oarlock.Options) (*oarlock.Node, error) {
		o.Settings = with
		return oarlock.Start(o)
	}
}

// awaitHighestLevel waits until all groups of a server have risen by themselves.
func awaitHighestLevel(t *testing.T, n *oarlock.Node) {
	t.Helper()
	testcluster.Retry(t, "every group reaches the highest level", func() error {
		groups := n.Server().Status().Groups
		require.NotEmpty(t, groups)
		for _, g := range groups {
			if g.Upgrade.Level != wire.LevelMax && !catalog.HasLastLevel(g.Group, g.Upgrade.Level) {
				return fmt.Errorf("group %d: %+v", g.Group, g.Upgrade)
			}
		}
		return nil
	})
}

// dismissReport ends the report that keeps a store from rising. Some stores report that a restore has changed their state,
// because one executable has run two releases of their program.
func dismissReport(s bankServer) {
	require.NotEmpty(s.t, s.Status().Problems)
	_, err := s.Client().Check(s.ctx, client.CheckDismiss)
	require.NoError(s.t, err)
}

// kill stops a server without the snapshots and records of a clean stop.
func kill(t *testing.T, n *oarlock.Node) {
	require.NoError(t, n.Server().CloseNow())
	require.NoError(t, n.Close())
}

// requireContinued checks that the server has the stored state, also after it has risen and was killed. It then executes
// further commands as the release did, and keeps their effects over a restart.
func requireContinued(s *depotServer, dir string, r recording) {
	require.Equal(s.t, r.Stored, s.state(true))
	awaitHighestLevel(s.t, s.Node)
	require.Equal(s.t, r.Stored, s.state(true))
	kill(s.t, s.Node)
	s.stop()
	s = startDepot(s.t, dir, oarlock.Start)
	require.Equal(s.t, r.Stored, s.state(true))
	require.Equal(s.t, r.Results, s.run(3))
	s.stop()
	s = startDepot(s.t, dir, oarlock.Start)
	require.Equal(s.t, r.Final, s.state(false))
	require.Empty(s.t, s.Status().Problems)
}

// removeStates leaves only the log and the local records, so that every group executes all its entries again. From level 3, the
// shards on disk begin at a high index, and keep their states: the log of such a shard has no first entry.
func removeStates(t *testing.T, dir, version string) {
	storages := []string{"notes"}
	if Level(version) < wire.LevelHighShards {
		storages = append(storages, "data/shards")
	}
	for _, storage := range storages {
		require.DirExists(t, filepath.Join(dir, storage))
		require.NoError(t, os.RemoveAll(filepath.Join(dir, storage)))
	}
	removeSnapshots(t, dir)
}

// removeSnapshots keeps only those at a high index.
func removeSnapshots(t *testing.T, dir string) {
	snapshots, err := fs.Glob(os.DirFS(dir), "data/snapshots/*/00000000*.snapshot")
	require.NoError(t, err)
	require.NotEmpty(t, snapshots)
	for _, name := range snapshots {
		require.NoError(t, os.Remove(filepath.Join(dir, name)))
	}
}

func TestStoresOfTheReleaseReplayToTheSameResultsAndContinue(t *testing.T) {
	forRecordedReleases(t, "0.3.0", replayStores)
}

func replayStores(t *testing.T, version string) {
	for _, kind := range []string{"segments", "pebble"} {
		for _, from := range []string{"the snapshots", "the first entry"} {
			t.Run(kind+" from "+from, func(t *testing.T) {
				t.Parallel()
				dir, r := unpack[recording](t, version, kind)
				if from == "the first entry" {
					removeStates(t, dir, version)
				}
				s := startDepot(t, dir, oarlock.Start)
				require.Equal(t, r.Stored, s.state(true))
				require.NotEmpty(t, r.Sessions)
				for _, c := range r.Sessions { // A retry returns the result from the snapshot or from the replay.
					result, index, err := s.Server().ProposeIndexed(s.ctx,
						server.Proposal{Group: c.Group, Session: c.Session, Sequence: c.Sequence, Floor: 1, Command: c.Command})
					require.NoError(t, err)
					require.Equal(t, c.Index, index, "group %d", c.Group)
					require.Equal(t, string(c.Result), string(result), "group %d, entry %d", c.Group, c.Index)
				}
				requireContinued(s, dir, r)
			})
		}
	}
}

func TestBackupsAndTheArchiveOfTheReleaseAreRestored(t *testing.T) {
	slowtest.Mark(t)
	forRecordedReleases(t, "0.3.0", restoreBackups)
}

func restoreBackups(t *testing.T, version string) {
	for _, name := range []string{"set.backup", "history.backup", "archive"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			old, r := unpack[recording](t, version, "segments")
			dir := t.TempDir()
			requireContinued(startDepot(t, dir, func(o oarlock.Options) (*oarlock.Node, error) {
				o.Cluster = "restored"
				return oarlock.Restore(o, filepath.Join(old, name))
			}), dir, r)
		})
	}
}

func TestStoreOfTheReleaseIsRolledBackToItsArchiveAndItsBackup(t *testing.T) {
	slowtest.Mark(t)
	forRecordedReleases(t, "0.3.0", rollBackStore)
}

func rollBackStore(t *testing.T, version string) {
	dir, r := unpack[recording](t, version, "segments")
	_, err := archive.Check(t.Context(), archive.Directory(filepath.Join(dir, "archive")))
	require.NoError(t, err)
	s := startDepot(t, dir, oarlock.Start)
	awaitHighestLevel(t, s.Node)
	require.NoError(t, s.Rollback(s.ctx, filepath.Join(dir, "archive"), oarlock.RollbackOptions{UntilTime: r.FirstTime, Scratch: t.TempDir()}))
	require.Equal(t, r.First, s.state(true))
	require.NoError(t, s.Rollback(s.ctx, filepath.Join(dir, "set.backup"), oarlock.RollbackOptions{}))
	requireContinued(s, dir, r)
}

func TestFaultyModelOfTheReleaseKeepsItsResultsAndRises(t *testing.T) {
	forRecordedReleases(t, "0.3.0", continueFaultyModel)
}

func continueFaultyModel(t *testing.T, version string) {
	for _, kind := range []string{"bank-log", "bank-snapshot"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			dir, want := unpack[bankRecording](t, version, kind)
			s, got := continueBank(t, dir, startWith(keepingLevel(settings{})), want.Sessions)
			state := s.state()
			require.NoError(t, s.Close())
			s = startBank(t, dir, newBank(), startWith(settings{keepLevel: "false"}))
			if kind == "bank-snapshot" && Level(version) < 3 { // The store of 0.11.0 has no such report.
				dismissReport(s)
			}
			awaitHighestLevel(t, s.Node)
			kill(t, s.Node)
			s = startBank(t, dir, newBank(), oarlock.Start)
			require.Equal(t, state, s.state())
			for _, c := range want.Sessions {
				require.Equal(t, c, s.execute(c))
			}
			got.RolledBack = s.rollBack(dir)
			require.Equal(t, want, got)
		})
	}
}

func TestHeldStoreOfTheReleaseKeepsItsLevelUntilTheHoldEnds(t *testing.T) {
	slowtest.Mark(t)
	forRecordedReleases(t, "0.3.0", func(t *testing.T, version string) {
		dir, want := unpack[bankRecording](t, version, "bank-log")
		s := startBank(t, dir, newBank(), startWith(settings{keepLevel: "false"})) // The store of 0.11.0 has that setting.
		requireHeldAt(s, Level(version))
		_, err := s.Upgrade(s.ctx, oarlock.UpgradeRelease)
		require.NoError(t, err)
		awaitHighestLevel(t, s.Node)
		testcluster.Wait(t, "the new version is active", func() bool { return s.Status().Version == 2 })
		require.Equal(t, want.Released, s.state())
	})
}

// requireHeldAt first checks the state, which is the last thing that a rise would wait for.
func requireHeldAt(s bankServer, level uint64) {
	_, err := s.Verify(s.ctx)
	require.NoError(s.t, err)
	status, err := s.Upgrade(s.ctx, oarlock.UpgradeShow)
	require.NoError(s.t, err)
	require.True(s.t, status.Held)
	require.Equal(s.t, level, status.Level)
}

func TestListedClusterOfTheReleaseGetsItsLastWriteFromTheWitness(t *testing.T) {
	slowtest.Mark(t)
	forRecordedReleases(t, "0.5.0", continueListedCluster)
}

func continueListedCluster(t *testing.T, version string) {
	dir, stored := unpack[[]string](t, version, "list")
	c := newListedCluster(t, dir)
	behind, witness := c.run(2), c.run(listedWitness)
	require.Equal(t, append(stored, "upgraded"), c.write(behind, "upgraded"))
	first := c.run(1)
	for _, n := range []*oarlock.Node{first, behind, witness} {
		require.NoError(t, n.WaitReady(c.ctx))
	}
	awaitHighestLevel(t, first)
	awaitHighestLevel(t, behind)
	for _, n := range []*oarlock.Node{first, behind, witness} {
		kill(t, n)
	}
	first, behind, witness = c.run(1), c.run(2), c.run(listedWitness)
	for _, n := range []*oarlock.Node{first, behind, witness} {
		require.NoError(t, n.WaitReady(c.ctx))
	}
	require.NoError(t, behind.Close())
	require.Equal(t, append(stored, "upgraded", "again"), c.write(first, "again"))
}

// forHarbors runs a parallel subtest for each storage that wrote a store with tables, and for each storage that opens it.
func forHarbors(t *testing.T, test func(t *testing.T, dir, storage string, want harborRecording)) {
	forRecordedReleases(t, "0.8.0", func(t *testing.T, version string) {
		for _, written := range []string{"memory", "disk"} {
			for _, storage := range []string{"memory", "disk"} {
				t.Run(written+" to "+storage, func(t *testing.T) {
					t.Parallel()
					dir, want := unpack[harborRecording](t, version, "harbor-"+written)
					test(t, dir, storage, want)
				})
			}
		}
	})
}

func TestTablesOfTheReleaseReplayToTheSameResultsAndContinue(t *testing.T) {
	forHarbors(t, func(t *testing.T, dir, storage string, want harborRecording) {
		require.NotEmpty(t, want.Sessions)
		require.Equal(t, want, continueHarbor(t, dir, keepingLevel(tablesIn(storage)), want.Sessions))
	})
}

// withLastBackup returns a new directory, whose first start restores the backup beside the store in old.
func withLastBackup(t *testing.T, old string) string {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "data"), 0o700))
	require.NoError(t, os.Rename(filepath.Join(old, "last.backup"), filepath.Join(dir, "data", "restore.backup")))
	return dir
}

func TestBackupWithTablesOfTheReleaseIsRestoredAndContinues(t *testing.T) {
	slowtest.Mark(t)
	forHarbors(t, func(t *testing.T, old, storage string, want harborRecording) {
		got := continueHarbor(t, withLastBackup(t, old), keepingLevel(tablesIn(storage)), nil)
		require.Equal(t, want.Stored, got.Stored)
		require.Equal(t, want.Results, got.Results)
		require.Equal(t, want.Final, got.Final)
	})
}

func TestLogWithAtomicCommandsOfTheReleaseReplaysToTheSameResultsAndContinues(t *testing.T) {
	slowtest.Mark(t)
	forRecordedReleases(t, "0.9.0", func(t *testing.T, version string) {
		for _, storage := range []string{"memory", "disk"} {
			dir, want := unpack[harborRecording](t, version, "ferry")
			require.NotEmpty(t, want.Sessions)
			require.Equal(t, want, continueFerry(t, dir, keepingLevel(tablesIn(storage)), want.Sessions), storage)
		}
	})
}

func TestPointersAndMessagesOfTheReleaseAreReplayedAndRestored(t *testing.T) {
	forRecordedReleases(t, "0.10.0", func(t *testing.T, version string) {
		for _, storage := range []string{"memory", "disk"} {
			dir, want := unpack[harborRecording](t, version, "customs")
			require.NotEmpty(t, want.Sessions)
			require.Equal(t, want, continueCustoms(t, dir, keepingLevel(tablesIn(storage)), want.Sessions), storage)
			want.Sessions = nil
			require.Equal(t, want, continueCustoms(t, withLastBackup(t, dir), keepingLevel(tablesIn(storage)), nil), storage)
		}
	})
}

func TestFillsAndRecursiveRowsOfTheReleaseAreReplayedAndRestored(t *testing.T) {
	forRecordedReleases(t, "0.11.0", func(t *testing.T, version string) {
		for from, storage := range map[string]string{"the snapshot": "disk", "the first entry": "memory", "the backup": "memory"} {
			t.Run(from, func(t *testing.T) {
				t.Parallel()
				dir, want := unpack[orchardRecording](t, version, "orchard")
				switch from {
				case "the first entry":
					removeSnapshots(t, dir)
				case "the backup":
					dir, want.Sessions, want.Feed = withLastBackup(t, dir), nil, nil
				}
				require.Equal(t, want, continueOrchard(t, dir, keepingLevel(tablesIn(storage)), want.Sessions))
			})
		}
	})
}

func TestWrappedModelOfTheReleaseKeepsItsLevelInTheStoreAndTheBackup(t *testing.T) {
	forRecordedReleases(t, "0.11.0", func(t *testing.T, version string) {
		old, want := unpack[vaultRecording](t, version, "vault")
		for _, dir := range []string{old, withLastBackup(t, old)} {
			s, _ := startVault(t, dir, want.Secret)
			require.Equal(t, want.Stored, linesOfState(s))
			require.Equal(t, want.Results, depositAll(s, 9, 13))
		}
	})
}

func TestTokensOfTheReleaseStayValidOrRevoked(t *testing.T) {
	forRecordedReleases(t, "0.11.0", func(t *testing.T, version string) {
		dir, want := unpack[vaultRecording](t, version, "vault")
		s, address := startVault(t, dir, want.Secret)
		connect := func(name string) *client.Client {
			c, err := client.New(client.Options{
				Servers: []string{"localhost:1"}, Secret: client.Secret(want.Tokens[name]),
				Dial: func(ctx context.Context, _ string) (net.Conn, error) {
					return new(net.Dialer).DialContext(ctx, "tcp", address)
				},
			})
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, c.Close()) })
			return c
		}
		state, err := connect("teller").Query(s.ctx, nil)
		require.NoError(t, err)
		require.Equal(t, s.state(), string(state))

		thief := connect("thief")
		testcluster.Wait(t, "the token is refused", func() bool {
			ctx, cancel := context.WithTimeout(s.ctx, 100*time.Millisecond)
			defer cancel()
			_, err := thief.Query(ctx, nil)
			require.Error(t, err)
			return strings.Contains(err.Error(), "the token is probably revoked")
		})
	})
}

// A tableStore is one kind of recorded store with tables.
type tableStore struct {
	since                string
	machine              func() oarlock.StateMachine
	state                func(bankServer) []string
	hasReport, hasBackup bool
}

func (store tableStore) requireRisen(t *testing.T, dir, storage string, want []string) {
	s := startHarbor(t, dir, tablesIn(storage), store.machine())
	if store.hasReport {
		dismissReport(s)
	}
	awaitHighestLevel(t, s.Node)
	require.Equal(t, want, store.state(s), storage)
	kill(t, s.Node)
	s = startHarbor(t, dir, tablesIn(storage), store.machine())
	require.Equal(t, want, store.state(s), storage)
	require.NoError(t, s.Close())
}

func TestTablesOfTheReleaseRiseAndOpenAgainAfterAKill(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	harbor := tableStore{since: "0.8.0", machine: newHarborModel().New, state: linesOfState, hasReport: true, hasBackup: true}
	for kind, store := range map[string]tableStore{
		"harbor-memory": harbor,
		"harbor-disk":   harbor,
		"ferry":         {since: "0.9.0", machine: newFerryModel().Atomic().New, state: linesOfState},
		"customs":       {since: "0.10.0", machine: customsModel.New, state: encodedCustoms, hasBackup: true},
	} {
		t.Run(kind, func(t *testing.T) {
			forRecordedReleases(t, store.since, func(t *testing.T, version string) {
				restored := store
				restored.hasReport = false
				for _, storage := range []string{"memory", "disk"} {
					dir, want := unpack[harborRecording](t, version, kind)
					store.requireRisen(t, dir, storage, want.Stored)
					if store.hasBackup {
						restored.requireRisen(t, withLastBackup(t, dir), storage, want.Stored)
					}
				}
			})
		})
	}
}
