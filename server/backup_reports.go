package server

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// recordBackup stores a client's report of a backup.
func (s *Server) recordBackup(group raft.GroupID, last raft.Index, unixNanos int64, lagMax time.Duration) (err error) {
	defer panics.Recover(func() string { return "record a backup" }, &err)
	g, err := s.findGroup(group)
	if err != nil {
		return err
	}
	// Refuse an index beyond the log. If the log never reached that index, all later backups would count as older.
	if next := g.status().Next; last >= next {
		g.replica.NoteBackupAhead(last)
		g.requestTurn()
		return fmt.Errorf("%w: the backup ends at entry %d, but this server's log ends at entry %d", ErrBackup, last, next-1)
	}
	if err := g.replica.StoreLastBackup(last, unixNanos, lagMax); err != nil {
		return fmt.Errorf("%w: %w", ErrBackup, err)
	}
	if g.quiet.Load() {
		g.requestTurn()
	}
	return nil
}

// archiveNotes returns a note if the archiver's report is overdue for any group that this server leads. Only a leader
// judges, because a server that is cut off receives no reports, and the times in them come from a leader's clock.
func (s *Server) archiveNotes() []string {
	if !s.shared.IsArchived() {
		return nil
	}
	now := time.Unix(0, s.wallTime())
	var behind []raft.GroupID
	oldest := now
	for _, g := range s.sortedGroups() {
		at, lagMax := g.replica.LastBackup()
		if lagMax == 0 || now.Sub(at) <= lagMax || g.status().Role != raft.RoleLeader {
			continue
		}
		behind = append(behind, g.id)
		if at.Before(oldest) {
			oldest = at
		}
	}
	if len(behind) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("the archive is behind: it may lack the writes of groups %s since %s; check that the archiver runs, "+
		"and read its log; if you no longer archive, take a backup to end this note", wire.NameGroups(behind), oldest.UTC().Format(time.RFC3339))}
}

// restoreReports returns the RestoreReports and RestoredFrom of a status.
func (s *Server) restoreReports(kinds *wire.Kinds) (reports []string, source string) {
	if t, ok := s.options.Transport.(interface{ RestoreReports() ([]string, string) }); ok { // See package internal/node.
		reports, source = t.RestoreReports()
	}
	return append(reports, s.shared.DescribeDrops(s.clock.Now(), kinds)...), source
}
