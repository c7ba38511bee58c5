package replica

import (
	"fmt"
	"time"
)

// Callers that are upgraded together with the servers may use a field before it is active. The operator who holds the
// activation must learn that those calls are rejected (design/upgrades.md#admission).

const (
	// rejectionNoteTime is how long the status shows a rejection.
	rejectionNoteTime = time.Minute
	// rejectionInterval limits how often a replica compares the programs of its members for that note.
	rejectionInterval = time.Second
)

// A rejection is the note about a command that a leader has rejected during a rollout.
type rejection struct {
	at   time.Duration
	note string
}

// noteRejection records the error of a rejected command, if a member has a release that is not active yet.
func (a *admission) noteRejection(why error) {
	r := a.r
	if r.now < a.nextRejectionAt {
		return
	}
	a.nextRejectionAt = r.now + rejectionInterval
	programs, _ := r.upgrades.memberPrograms()
	active := r.applier.Rules()
	if version, items := wantedRules(active, programs); version == active.Version && len(items) == 0 {
		return
	}
	r.shared.rejection.Store(&rejection{r.now, fmt.Sprintf("group %d has rejected commands within the last minute, before the "+
		"activation of a new release; until then, callers must repeat such commands without the new fields; "+
		"one error was: %.400s", r.group.ID, why)})
}

// rejectionNotes returns the note about a recent rejection in any group.
func (s *Shared) rejectionNotes(now time.Duration) []string {
	if last := s.rejection.Load(); last != nil && now-last.at < rejectionNoteTime {
		return []string{last.note}
	}
	return nil
}
