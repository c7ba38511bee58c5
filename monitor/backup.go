package monitor

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// backupView is the last good backup of one group.
type backupView struct {
	Of   string    // such as "group 2" or "shard users/7"
	Time time.Time // zero if the group has no backup
}

// oldestBackup returns the oldest of the last good backups of a server's groups, or nil if it is a member of none. state
// is nil without a catalog.
func oldestBackup(st *server.Status, state *catalog.State) (oldest *backupView) {
	for i := range st.Groups {
		g := &st.Groups[i]
		switch {
		case g.Removed || !g.Born, oldest != nil && !g.LastBackup.Before(oldest.Time):
		case state == nil || g.Group < catalog.Group:
			oldest = &backupView{fmt.Sprintf("group %d", g.Group), g.LastBackup}
		case g.Group == catalog.Group:
			oldest = &backupView{"the catalog", g.LastBackup}
		default:
			if r := state.Record(g.Group); r != nil && r.Phase == catalog.Active && slices.Contains(r.Members, storeOf(st)) {
				oldest = &backupView{"shard " + shardName(r), g.LastBackup}
			}
		}
	}
	return oldest
}

// archiveDue returns when the archive is first behind for a group that a server leads. It is zero if none is archived.
func archiveDue(st *server.Status) (due time.Time) {
	for i := range st.Groups {
		g := &st.Groups[i]
		at := g.LastBackup.Add(g.ArchiveLagMax)
		if g.ArchiveLagMax > 0 && g.Role == raft.RoleLeader && (due.IsZero() || at.Before(due)) {
			due = at
		}
	}
	return due
}
