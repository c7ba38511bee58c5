package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/raft"
)

// This file refuses or reports a List.Backup from which the cluster has not begun. That setting may stay on every server
// after a restore, so both need proof (design/backups.md#outcomes).

// ErrNotRestored means that the options or a placed backup ask for a restore, but the data directory has a store.
var ErrNotRestored = errors.New("the backup cannot be restored")

// refuseNewInitialBackup fails if the store has last started with another backup in its options, or with none. The operator
// then expects a restore, and the server would serve the old data.
func (s *Spec) refuseNewInitialBackup(isEmpty bool) error {
	dir := s.Self.Dir
	if isEmpty || s.List.Backup == nil {
		return nil
	}
	last, known, err := dir.BackupSetting()
	if err != nil || !known || last == s.List.BackupSetting {
		return err
	}
	return fmt.Errorf("%w: start.from_backup (%s) is new since the last start, but %s has a store; to restore the backup, stop all "+
		"servers, move their data directories away, and start them with a new cluster name; to keep the present data, remove that option",
		ErrNotRestored, s.List.BackupSetting, dir)
}

// archiveTimeSlack covers the difference between the end of an archive and the time of its newest state.
const archiveTimeSlack = time.Minute

// judgesInitialBackup reports whether this server has a store, and is the one that would restore List.Backup without it.
func (s *Spec) judgesInitialBackup() bool {
	return s.List != nil && s.List.Backup != nil && !s.waiting && slices.Index(s.listedVoters(), s.Self.ID) == 0
}

// describeNeverRestored returns a report if the cluster, which has the given term, did not begin from any backup. Otherwise
// it returns "".
func (s *Server) describeNeverRestored(term raft.Term) string {
	old, _, err := s.spec.Self.Dir.OldCluster() // watchOldCluster reports the error.

	mayPrecedeJumps := old.Cluster != "" && old.Store == "" // The first releases restored without raising the term.
	if err != nil || restore.HasJumped(term) || mayPrecedeJumps || s.backups.source != "" {
		return ""
	}
	return s.describeInitialBackup("the cluster already existed, and was never restored")
}

// describeOtherSource returns a report if the record of the cluster's restore names another backup. Otherwise it returns "".
func (s *Server) describeOtherSource(ctx context.Context) string {
	old, _, err := s.spec.Self.Dir.OldCluster() // watchOldCluster reports the error.
	if err != nil || old.Cluster == "" {
		return ""
	}
	cluster, taken, slack, err := s.spec.List.identifyBackup(ctx)
	if err != nil { // An operator may remove the backup after its restore.
		return ""
	}
	hasOtherTime := !taken.IsZero() && !old.Taken.IsZero() && taken.Sub(old.Taken).Abs() > slack
	if cluster.String() == old.Cluster && !hasOtherTime {
		return ""
	}
	source := "of cluster " + old.Cluster
	if !old.Taken.IsZero() {
		source += ", taken at " + old.Taken.UTC().Format(time.RFC3339)
	}
	return s.describeInitialBackup("the cluster already existed, and was restored from another backup, " + source)
}

// identifyBackup returns the cluster and the time of l.Backup. A restore of it would record a time within slack of that.
func (l *List) identifyBackup(ctx context.Context) (_ raft.ClusterID, taken time.Time, slack time.Duration, _ error) {
	if l.DescribeArchive != nil {
		cluster, taken, err := l.DescribeArchive(ctx)
		return cluster, taken, archiveTimeSlack, err
	}
	info, err := describeBackupFile(l.BackupPath)
	return info.Cluster, info.Taken, 0, err
}

func (s *Server) describeInitialBackup(why string) string {
	return fmt.Sprintf("the backup %s (start.from_backup) was not restored, because %s; to restore it, stop all servers, move their "+
		"data directories away, and start them with a new cluster name; to keep the present data, remove that option", s.spec.List.BackupPath, why)
}
