package node

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/datadir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// RestoreOptions configures Restore.
type RestoreOptions struct {
	// Until and UntilTime select the last entry to restore. If both are zero, everything is restored.
	Until     raft.Index
	UntilTime time.Time
	// BeforeFinish, if set, is called when the store is complete. If it fails, the restore is undone.
	BeforeFinish func() error
}

// Restore creates the member's store from a backup, as the only member of a new cluster. It returns the backup's Info,
// with Last set to the last entry restored. On error, the directory is unchanged.
func Restore(s *Spec, from io.Reader, o RestoreOptions) (info backup.Info, err error) {
	r, err := backup.NewReader(from)
	if err != nil {
		return info, err
	}
	r.DefaultLimits(s.Server.Group.Limits)
	if !o.UntilTime.IsZero() {
		if o.Until, err = r.Info().IndexAt(o.UntilTime); err != nil {
			return info, err
		}
	}
	header, dir := r.Info(), s.Self.Dir
	if err := s.checkRestoreTarget(header); err != nil {
		return info, err
	}
	origin := datadir.Origin{Application: header.Application, Version: header.Version, Entries: header.Last > header.Snapshot.Index}
	missing := dir.MissingDirs()
	if err = dir.BeginRestore(origin); err == nil {
		err = s.writeRestoredStore(r, o.Until)
	}
	if err == nil && o.BeforeFinish != nil {
		err = o.BeforeFinish()
	}
	if err != nil {
		return info, errors.Join(err, dir.UndoRestore(missing...))
	}
	if info = r.Info(); o.Until != 0 {
		info.Last = o.Until
	}
	old := datadir.OldCluster{Cluster: info.Cluster.String(), Servers: map[string]string{}}
	for _, m := range info.Snapshot.Membership.Members() {
		old.Servers[fmt.Sprint(uint64(m.ID))] = m.Address
	}
	return info, dir.EndRestore(origin, old)
}

// checkRestoreTarget returns an error if the backup must not be restored for this member. It changes nothing.
func (s *Spec) checkRestoreTarget(info backup.Info) error {
	if s.Log.Kind == LogMemory {
		return s.Invalid("log.kind", "cannot restore into an in-memory log: choose %q or %q", LogPebble, LogSegments)
	}
	if info.Cluster == s.Cluster {
		var suggestion raft.ClusterID
		_, _ = rand.Read(suggestion[:]) // rand.Read never returns an error.
		return s.Invalid("cluster", "%s is the id of the cluster that was backed up, whose servers may still be "+
			"running: a restored cluster needs a new id, for instance %s", s.Cluster, suggestion)
	}
	if info.Snapshot.Group != raft.DefaultGroup {
		return fmt.Errorf("the backup contains group %d, but a new cluster can be created only from group %d: "+
			"restore the backup with server.Restore, or roll back group %d of a running cluster",
			info.Snapshot.Group, raft.DefaultGroup, info.Snapshot.Group)
	}
	dir := s.Self.Dir
	if interrupted, err := dir.Restoring(); err != nil || interrupted {
		return err
	}
	if formatted, err := dir.HasStore(); err != nil {
		return err
	} else if formatted {
		return fmt.Errorf("server %d: %w: %s: restore into an empty directory", s.Self.ID, persistentlog.ErrFormatted, dir)
	}
	for _, other := range s.Members {
		if found, err := other.Dir.Store(); err == nil && found.Exists && found.Cluster == s.Cluster {
			return fmt.Errorf("cluster %s already exists: %s holds the store of server %d; restore only one "+
				"server, and let the others join it", s.Cluster, other.Dir, found.Server)
		}
	}
	if err := s.refuseExistingData(); err != nil {
		return err
	}
	return dir.RequireNoStoreFiles()
}

func (s *Spec) writeRestoredStore(from *backup.Reader, until raft.Index) (err error) {
	if err := FormatStore(s, raft.StoreID{}); err != nil {
		return err
	}
	log, err := s.openLog(discardLogger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	files, err := persistentlog.OpenFiles(s.Self.Dir.Snapshots(), persistentlog.FilesOptions{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, files.Close()) }()
	return server.Restore(log, files, s.Self.Address, from, until)
}

// checkRestoredStore refuses to start on a store whose restore was interrupted, or that was restored from the backup
// of a different application.
func (s *Spec) checkRestoredStore(machine statemachine.StateMachine) error {
	dir := s.Self.Dir
	if interrupted, err := dir.Restoring(); err != nil {
		return err
	} else if interrupted {
		return s.invalidDir("the restore of %s from a backup did not finish: repeat it", dir)
	}
	origin, restored, err := dir.Origin()
	if !restored {
		return err
	}
	program := appname.Of(machine)
	name, version := program.Name, program.Version
	switch {
	case name == "": // An empty name disables the comparison with the backup.
	case !program.Accepts(origin.Application):
		return s.invalidDir("%s was restored from a backup of the application %q, but this application is "+
			"%q: start the application that made the backup", dir, origin.Application, name)
	case version != origin.Version && origin.Entries:
		return s.invalidDir("%s was restored from a backup of %s version %q; the backup has log entries, "+
			"and version %q may execute them differently: "+
			"start version %q first; you can upgrade afterwards", dir, name, origin.Version, version, origin.Version)
	}
	return nil
}

// oldClusterInterval is how often a restored server looks for servers of the cluster that was backed up.
const oldClusterInterval = 30 * time.Second

// watchOldCluster reports a problem for as long as a server of the backed-up cluster is running.
func (s *Server) watchOldCluster(ctx context.Context) {
	old, restored, err := s.spec.Self.Dir.OldCluster()
	var cluster raft.ClusterID
	if restored {
		cluster, err = raft.ParseClusterID(old.Cluster)
	}
	if err != nil {
		s.logger.Warn("cannot check whether the old cluster still runs", "data", s.spec.Self.Dir, "error", err)
	}
	if err != nil || !restored {
		return
	}
	for {
		var running []string
		for id, address := range old.Servers {
			if address != "" && ServesCluster(ctx, s.spec.network(), address, cluster, s.spec.ServerTLS != nil) {
				running = append(running, fmt.Sprintf("server %s at %s", id, address))
			}
		}
		var problem error
		if slices.Sort(running); len(running) > 0 {
			problem = fmt.Errorf("the old cluster %s still runs, and its data differs from this cluster's: "+
				"unless this cluster is only a test copy, stop %s, and move the old data directories elsewhere",
				cluster, strings.Join(running, " and "))
		}
		s.SetProblem("old cluster", problem)
		if !sleep(ctx, oldClusterInterval) {
			return
		}
	}
}
