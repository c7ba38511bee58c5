package series

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// backUp may take a backup that the next release can restore. It returns a function for when that release is active, which
// restores the backup into a new cluster, and rolls the old cluster and the plain value back to it.
func (o *rollout) backUp(next int) (restore func()) {
	if o.replays || o.r.IntN(2) == 0 {
		return func() {}
	}
	var file bytes.Buffer
	p := o.series[next]
	options := client.BackupOptions{History: !p.removes && !p.forgets && o.r.IntN(2) == 0}
	_, err := o.cluster.Client().Backup(o.ctx, &file, options)
	require.NoError(o.t, err)
	saved := o.plain.clone()
	return func() {
		o.t.Log("a new cluster starts from a backup of the previous release; with history:", options.History)
		saved.activate(p)
		// The history may contain an earlier rollback, with the data that was given up then.
		mayLose := p.removes || options.History && o.hasAcceptedLoss
		o.restoreElsewhere(file.Bytes(), next, saved.clone(), mayLose)
		o.usedHistory = options.History
		o.t.Log("the cluster rolls back to that backup")
		consent := client.RollbackOptions{AcceptLoss: mayLose}
		o.hasAcceptedLoss = o.hasAcceptedLoss || p.removes
		_, err := o.cluster.Client().RollbackToEntry(o.ctx, bytes.NewReader(file.Bytes()), 0, consent)
		require.NoError(o.t, err)
		time.Sleep(pause)
		o.plain = saved
		o.exercise()
	}
}

func (v *plain) clone() plain { return plain{v.active, maps.Clone(v.cells)} }

// restoreElsewhere restores a backup into a new cluster of one server. That server must follow the plain value, also after
// a restart.
func (o *rollout) restoreElsewhere(file []byte, release int, want plain, mayLose bool) {
	id := persistentlog.Identity{Cluster: raft.ClusterID{2}, Server: 1, Store: raft.StoreID{1}}
	log := memlog.New(id)
	snapshots, err := persistentlog.OpenFiles(o.t.TempDir(), persistentlog.FilesOptions{})
	require.NoError(o.t, err)
	defer func() { require.NoError(o.t, snapshots.Close()) }()
	from, err := backup.NewReader(bytes.NewReader(file))
	require.NoError(o.t, err)
	require.NoError(o.t, server.Restore(log, snapshots, memnet.Address(id.Server), from, 0))
	for run := range raft.RunID(2) {
		s, err := server.Open(server.Options{
			Log: log, Snapshots: snapshots, Group: server.GroupOptions{ID: raft.DefaultGroup, StateMachine: o.newMachine(release)},
			Transport: memnet.New(1).Transport(transport.Local{Cluster: id.Cluster, Server: id.Server, Store: id.Store, Run: run + 1}),
		})
		require.NoError(o.t, err, "violation: the restored server does not start")
		o.exerciseRestored(s, release, &want, run == 0 && mayLose)
		log = log.CrashCopy(0)
	}
}

// exerciseRestored compares a server with the plain value, makes a call, and closes the server without a snapshot. If mayLose
// is true, the backup may have a dropped field, so the server may first need an operator who accepts the loss of its data.
func (o *rollout) exerciseRestored(s *server.Server, release int, want *plain, mayLose bool) {
	defer func() { require.NoError(o.t, s.CloseNow()) }()
	time.Sleep(pause)
	if mayLose && s.Status().Groups[0].Checks.Quarantined {
		_, err := s.Query(o.ctx, raft.DefaultGroup, nil)
		require.ErrorContains(o.t, err, "the restore has lost the data in")
		_, err = s.Check(o.ctx, raft.DefaultGroup, client.CheckDismiss)
		require.NoError(o.t, err)
		time.Sleep(pause)
	}
	upgrade := s.Status().Groups[0].Upgrade
	require.Equal(o.t, upgrade.LevelMax, upgrade.Level, "violation: the level of the restored server")
	got, err := s.Query(o.ctx, raft.DefaultGroup, nil)
	require.NoError(o.t, err, "violation: the restored server serves no read")
	require.Equal(o.t, fmt.Sprint(want.view(want.active)), string(got), "violation: the state of the restored server")
	o.callOnce(defaultGroup{s}, release, want)
	require.Empty(o.t, s.Status().Troubles, "violation: a false report of the restored server")
}

type defaultGroup struct{ server *server.Server }

// Propose executes a command in the server's default group.
func (g defaultGroup) Propose(ctx context.Context, command []byte) ([]byte, error) {
	return g.server.Propose(ctx, raft.DefaultGroup, command)
}
