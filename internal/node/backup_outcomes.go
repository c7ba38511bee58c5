package node

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// This file tells the operator which backup the store comes from, and which backups in the data directory were not
// restored. It only reports, and changes no file (design/backups.md#outcomes).

// unusedBackupInterval is how often a waiting server looks for backups, and how often a joining one for its cluster.
const unusedBackupInterval = 500 * time.Millisecond

// backupOutcomes is what a server knows about the backups that it was given.
type backupOutcomes struct {
	mayCreateCluster bool // see Spec.mayCreateCluster

	// reportBackups sets these fields before a client is served.
	restored string // describes the restore that has created the store; "" if there was none
	source   string // identifies its backup; see sourceOf
	until    time.Time
	copied   *skippedBackup // a file that needs no report if another server has restored it

	unused atomic.Pointer[[]string] // the reports about files that were not restored
}

// skippedBackup is a placed backup that this server has not restored.
type skippedBackup struct {
	report string
	source string // "" if the file is unreadable
	taken  time.Time
}

// sourceOf identifies a backup. Servers of different releases compare the result.
func sourceOf(cluster string, taken time.Time) string {
	return cluster + " " + taken.UTC().Format(time.RFC3339Nano)
}

// RestoreReports returns the part of a status that concerns the backups in the data directory.
func (t *watchedTransport) RestoreReports() (reports []string, source string) {
	return t.describeBackups()
}

// reportBackups makes the status describe the backups that the server was given, as far as it can judge them alone.
func (s *Server) reportBackups() {
	s.transport.describeBackups = s.describeBackups
	if s.spec.waiting {
		s.setUnusedBackups(s.spec.describeMisnamedBackups())
	}
	if s.spec.Log.Kind == LogMemory {
		return
	}
	s.loadRestore()
	if s.isRecentlyRestored() {
		s.logger.Info(restore.ReportLogMessage, "report", s.describeRestore())
	}
	var unused []string
	if s.backups.mayCreateCluster {
		unused = s.spec.describeMisnamedBackups()
	}
	if skipped := s.findSkippedBackup(); skipped != nil && s.mayBeCopy(skipped) {
		s.backups.copied = skipped
	} else if skipped != nil {
		unused = append(unused, skipped.report)
	}
	s.setUnusedBackups(unused)
	if term := s.clusterTerm(); term != 0 && s.spec.judgesInitialBackup() {
		s.addUnusedBackup(s.describeNeverRestored(term))
	}
}

// clusterTerm returns a term that shows whether the cluster was restored, or 0 if the server knows none yet. A joining
// server gets the bootstrap record before its first term.
func (s *Server) clusterTerm() raft.Term {
	if status, _ := s.GroupStatus(raft.DefaultGroup); status.Born {
		return status.Term
	}
	return 0
}

// mayCreateCluster reports whether a store may bootstrap, and has not finished that. It is then about to create an empty
// cluster. Call it before the server opens, because a single member can finish its bootstrap at any time after that.
func (s *Spec) mayCreateCluster(log persistentlog.PersistentLog) bool {
	if joined, err := s.Self.Dir.Joined(); err != nil || joined { // serverOptions reports the error.
		return false
	}
	stored, err := log.Load(raft.DefaultGroup) // The replica reports the error.
	return err == nil && !stored.Birth.Complete
}

// loadRestore reads the record of the restore that has created the store.
func (s *Server) loadRestore() {
	old, _, err := s.spec.Self.Dir.OldCluster() // watchOldCluster reports the error.
	if err != nil || old.Store != s.store.String() {
		return
	}
	cluster, state := "this cluster", ""
	if old.Cluster != s.spec.Cluster.String() {
		cluster = "another cluster"
	}
	if old.State != "" {
		state = "; it began with " + old.State
	}
	b := &s.backups
	b.source, b.until = sourceOf(old.Cluster, old.Taken), old.Restored.Add(restore.ReportLifetime)
	b.restored = fmt.Sprintf("the cluster was restored at %s from a backup of %s, %s, taken at %s%s",
		old.Restored.UTC().Format(time.RFC3339), cluster, old.Cluster, old.Taken.UTC().Format(time.RFC3339), state)
}

// isRecentlyRestored reports whether the store's restore is still news. Whoever takes a backup has accepted the data.
func (s *Server) isRecentlyRestored() bool {
	if !time.Now().Before(s.backups.until) {
		return false
	}
	status, _ := s.GroupStatus(raft.DefaultGroup)
	return status.LastBackup.IsZero()
}

// describeRestore reminds of revocations, because the server cannot know those that came after the backup.
func (s *Server) describeRestore() string {
	if s.certificates == nil {
		return s.backups.restored
	}
	return s.backups.restored + "; if you have revoked a client since then, repeat `oarlock revoke NAME`"
}

func (s *Server) describeBackups() (reports []string, source string) {
	if s.isRecentlyRestored() {
		reports = append(reports, s.describeRestore())
	}
	return append(reports, s.unusedBackups()...), s.backups.source
}

func (s *Server) unusedBackups() []string {
	if unused := s.backups.unused.Load(); unused != nil {
		return *unused
	}
	return nil
}

// setUnusedBackups replaces the reports about files that were not restored, and logs the new ones.
func (s *Server) setUnusedBackups(reports []string) {
	for _, report := range reports {
		if !slices.Contains(s.unusedBackups(), report) {
			s.logger.Info(restore.ReportLogMessage, "report", report)
		}
	}
	s.backups.unused.Store(&reports)
}

// addUnusedBackup adds a report, unless it is empty or known.
func (s *Server) addUnusedBackup(report string) {
	if known := s.unusedBackups(); report != "" && !slices.Contains(known, report) {
		s.setUnusedBackups(append(slices.Clone(known), report))
	}
}

// restoreAdvice says how to restore a file instead of the present data.
func (s *Spec) restoreAdvice() string {
	const first = "to restore it, stop all servers, move their data directories away, and "
	if voters := s.listedVoters(); s.List != nil && len(voters) > 0 {
		return fmt.Sprintf("%scopy it into the empty data directory of server %d as %s", first, voters[0], datadir.PlacedBackupName)
	}
	return first + "run `oarlock init --from-backup`"
}

// findSkippedBackup returns the placed backup that this start has not restored, or nil.
func (s *Server) findSkippedBackup() *skippedBackup {
	dir, list := s.spec.Self.Dir, s.spec.List
	path, kept := dir.PlacedBackup(), ""
	if list != nil && list.skipped != "" {
		path, kept = list.skipped, "the file is now "+list.skipped+"; "
	} else if found, _ := dir.HasPlacedBackup(); !found { // The store has opened, so the directory is readable.
		return nil
	}
	skipped := new(skippedBackup)
	if info, err := describeBackupFile(path); err == nil { // A file that cannot be read is reported all the same.
		skipped.source, skipped.taken = sourceOf(info.Cluster.String(), info.Taken), info.Taken
	}
	isOwnSource := skipped.source != "" && skipped.source == s.backups.source
	// While commands are held, the state is still the backup's: a crash has come between the restore and the renaming.
	if isOwnSource && (kept == "" || s.list.Held) {
		return nil
	}
	why := "the data directory already had a store"
	switch {
	case list == nil:
		why = "only a server that starts from a list of members looks for that file"
	case list.Backup != nil:
		why, kept = "the server's options name a backup, which takes precedence", "remove that option first; "
	case list.placed != nil:
		why = "the server has joined a cluster that already existed"
	case isOwnSource:
		why += ", which an earlier restore has created from the same backup"
	}
	skipped.report = fmt.Sprintf("%s was not restored, because %s; %s%s", dir.PlacedBackup(), why, kept, s.spec.restoreAdvice())
	return skipped
}

// mayBeCopy reports whether another server may have restored the cluster from the same backup. A file that the lowest
// voter has renamed was a request to that server, even if an earlier restore has used the same backup.
func (s *Server) mayBeCopy(skipped *skippedBackup) bool {
	list := s.spec.List
	wasRequest := list != nil && list.skipped != "" && slices.Index(s.spec.listedVoters(), s.spec.Self.ID) == 0
	return skipped.source != "" && s.backups.source == "" && !wasRequest
}

// describeBackupFile reads the descriptions in a backup, and none of its data.
func describeBackupFile(path string) (info backup.Info, _ error) {
	if stat, err := os.Stat(path); err != nil {
		return info, err
	} else if !stat.Mode().IsRegular() { // Opening a pipe could block the start.
		return info, backup.ErrFormat
	}
	err := backup.WithParts(path, func(parts *backup.Parts) error {
		info = parts.Info
		return nil
	})
	return info, err
}

// watchUnusedBackups completes reportBackups with what a server learns only later.
func (s *Server) watchUnusedBackups(ctx context.Context) {
	for s.spec.waiting && clock.Sleep(ctx, unusedBackupInterval) {
		s.setUnusedBackups(s.spec.describeMisnamedBackups())
	}
	copied, judgesInitial := s.backups.copied, s.spec.judgesInitialBackup()
	if copied == nil && !judgesInitial {
		return
	}
	term := s.clusterTerm()
	for ; term == 0; term = s.clusterTerm() {
		if !clock.Sleep(ctx, unusedBackupInterval) {
			return
		}
	}
	if copied != nil && !s.wasRestoredElsewhere(ctx, copied, term) {
		s.addUnusedBackup(copied.report)
	}
	if !judgesInitial {
		return
	}
	report := s.describeNeverRestored(term)
	if report == "" {
		report = s.describeOtherSource(ctx)
	}
	s.addUnusedBackup(report)
}

// wasRestoredElsewhere reports whether another server seems to have restored the cluster from the same backup. If that
// server is down, or its release names no backup, any restore after the backup counts.
func (s *Server) wasRestoredElsewhere(ctx context.Context, copied *skippedBackup, term raft.Term) bool {
	if !restore.HasJumpedSince(term, copied.taken) {
		return false
	}
	answers, _ := s.spec.surveyList(ctx) // The certificate watcher reports files that cannot be loaded.
	return !slices.ContainsFunc(answers, func(a remote.Answer) bool {
		return a.Status.RestoredFrom != "" && a.Status.RestoredFrom != copied.source
	})
}
