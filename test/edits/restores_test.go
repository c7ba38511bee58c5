package edits

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// A restoredLedger is the only server of a cluster that was restored from a backup.
type restoredLedger struct {
	*ledgerRollout // the old cluster, which has the oracle

	log     *memlog.Log
	files   *persistentlog.Files
	release ledgerRelease
	runs    raft.RunID
}

func (o *ledgerRollout) restore(file []byte, release ledgerRelease) *restoredLedger {
	r := &restoredLedger{ledgerRollout: o, release: release}
	r.log = memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{2}, Server: 1, Store: raft.StoreID{1}})
	from, err := backup.NewReader(bytes.NewReader(file))
	require.NoError(o.t, err)
	r.files, err = persistentlog.OpenFiles(o.t.TempDir(), persistentlog.FilesOptions{})
	require.NoError(o.t, err)
	o.t.Cleanup(func() { require.NoError(o.t, r.files.Close()) })
	require.NoError(o.t, server.Restore(r.log, r.files, memnet.Address(1), from, 0))
	return r
}

// run starts the server, reads the ledger, and stops the server.
func (r *restoredLedger) run(dismisses bool) (booked, error) {
	r.runs++
	id, err := r.log.Identity()
	require.NoError(r.t, err)
	options := server.Options{Log: r.log, Snapshots: r.files}
	options.Transport = memnet.New(1).Transport(transport.Local{Cluster: id.Cluster, Server: id.Server, Store: id.Store, Run: r.runs})
	options.Group.ID, options.Group.StateMachine = raft.DefaultGroup, buildOf(r.release.new(), 100, 0)
	s, err := server.Open(options)
	require.NoError(r.t, err)
	defer func() {
		require.NoError(r.t, s.Close())
		r.log = r.log.CrashCopy(0)
	}()
	time.Sleep(checkTime)
	if dismisses {
		_, err := s.Check(r.limited(), raft.DefaultGroup, client.CheckDismiss)
		require.NoError(r.t, err)
	}
	return readLedger.Ask(r.limited(), linearizable{s, raft.DefaultGroup}, true)
}

// withHistory runs a test on rollouts with random payments. isChanged is true if the next release executes one of them differently.
func withHistory(t *testing.T, test func(t *testing.T, o *ledgerRollout, isChanged bool)) {
	t.Helper()
	releases := slices.Concat(faultyLedgers[:4], correctLedgers)
	for seed := range uint64(*ledgerRollouts / 2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				k := int(seed) % len(releases)
				o, hasFee := startLedger(t, rand.New(rand.NewPCG(seed, 5)), 3, releases[k]), false
				for range 1 + o.random.IntN(4) {
					isWithFee := o.oneIn(2)
					o.mustPay(isWithFee)
					hasFee = hasFee || isWithFee
					time.Sleep(time.Duration(o.random.IntN(2)) * checkTime)
				}
				test(t, o, hasFee && k < len(releases)-len(correctLedgers))
			})
		})
	}
}

func (o *ledgerRollout) backUpHistory() []byte {
	var file bytes.Buffer
	info, err := o.Client().Backup(o.limited(), &file, client.BackupOptions{History: true})
	require.NoError(o.t, err)
	require.Zero(o.t, info.Snapshot.Index, "a restore must execute every payment")
	return file.Bytes()
}

// rollOutCleanly gives each server the next release, which has no payment to replay and so leaves no evidence.
func (o *ledgerRollout) rollOutCleanly() {
	time.Sleep(time.Second)
	o.rollOutTo(o.shuffled()...)
	time.Sleep(checkTime)
}

func TestARestoreThatDiffersServesNothingUntilADismissal(t *testing.T) {
	withHistory(t, func(t *testing.T, o *ledgerRollout, isChanged bool) {
		restored := o.restore(o.backUpHistory(), o.next)
		for range 2 { // The second start has only the snapshot of the first.
			got, err := restored.run(false)
			if isChanged {
				require.ErrorIs(t, err, server.ErrQuarantined)
				require.ErrorContains(t, err, "differently from the program that wrote them")
			} else {
				require.NoError(t, err)
				o.requireRight(got, "the restored server")
			}
		}
		for _, dismisses := range []bool{true, false} {
			_, err := restored.run(dismisses)
			require.NoError(t, err)
		}
	})
}

func TestARollbackThatDiffersNeedsConsentAndStopsNoReplica(t *testing.T) {
	withHistory(t, func(t *testing.T, o *ledgerRollout, isChanged bool) {
		file := bytes.NewReader(o.backUpHistory())
		o.rollOutCleanly()
		_, err := o.Client().RollbackToEntry(o.limited(), file, 0, client.RollbackOptions{})
		if isChanged {
			require.ErrorContains(t, err, "differently from the program that wrote them")
		} else {
			require.NoError(t, err)
		}
		time.Sleep(checkTime)
		o.requireAllServe()

		_, err = o.Client().RollbackToEntry(o.limited(), file, 0, client.RollbackOptions{AcceptLoss: true})
		require.NoError(t, err)
		time.Sleep(checkTime)
		require.False(t, slices.ContainsFunc(o.IDs(), o.isStopped), o.problems())
	})
}

func TestAnArchiveRestoresWithTheProgramThatHasTheTrust(t *testing.T) {
	withHistory(t, func(t *testing.T, o *ledgerRollout, _ bool) {
		ctx, stop := context.WithCancel(t.Context())
		store, done := archive.Directory(t.TempDir()), make(chan error, 1)
		o.upgrade(client.UpgradeHold) // An activation would cause a full backup too.
		go func() { done <- archive.Run(ctx, o.Client(), store, archive.Options{}) }()
		time.Sleep(checkTime)
		o.mustPay(true)
		o.rollOutCleanly()
		o.mustPay(false)
		time.Sleep(2 * time.Minute)
		stop()
		require.NoError(t, <-done)

		var file bytes.Buffer
		_, err := archive.Export(t.Context(), store, archive.Point{}, &file)
		require.NoError(t, err)
		got, err := o.restore(file.Bytes(), o.next).run(false)
		require.NoError(t, err)
		o.requireRight(got, "the restored server")
	})
}
