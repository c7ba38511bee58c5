package offline

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// A log that has lost its end still opens, but has forgotten the groups whose saves were all in that end. A young Pebble log
// forgets every group with its *.log files. The snapshots of those groups may be intact (design/backups.md#recovery).

// hasForgottenGroup reports whether s.Group, which the log lacks, was lost with the end of the log.
func (s *Stopped) hasForgottenGroup() bool {
	state, err := s.log.Load(s.Group)
	if err != nil || !state.Hard.Lost {
		return false
	}
	recorded, err := datadir.Dir(s.Dir).HasGroup(s.Group)
	return recorded || err != nil // addForgottenGroups reports a list that cannot be read.
}

// addForgottenGroups completes s.Groups from the list in the data directory, if the log has lost its end.
func (s *Stopped) addForgottenGroups() {
	if !s.Lost || s.refusal != nil {
		return
	}
	recorded, err := datadir.Dir(s.Dir).RecordedGroups()
	if err != nil {
		s.noteDamage(err)
	}
	s.forgotten = slices.DeleteFunc(append(recorded, raft.DefaultGroup), func(group raft.GroupID) bool { return slices.Contains(s.Groups, group) })
	s.Groups = slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.Groups, s.forgotten))))
	if s.isForgotten() {
		s.extendToSnapshot()
	}
}

func (s *Stopped) isForgotten() bool { return slices.Contains(s.forgotten, s.Group) }

// judgeForgottenCopies treats a copy that has only snapshots like one whose log does not open, unless an intact log is as new.
// The copy then only lends its snapshots, because a recovery from intact logs must succeed.
func judgeForgottenCopies(copies []*Stopped) []*Stopped {
	for _, s := range copies {
		isCovered := slices.ContainsFunc(copies, func(o *Stopped) bool { return o.stored.EndIntact && !s.NewerThan(o) })
		if s.isForgotten() && !isCovered {
			s.refusal = fmt.Errorf("the log of %s: %w: it has lost all entries of group %d",
				s.Dir, persistentlog.ErrDamaged, s.Group)
			s.noteDamage(s.refusal)
		}
	}
	return slices.DeleteFunc(copies, func(s *Stopped) bool { return s.Last == 0 && s.refusal == nil })
}
