package health

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/fitness"
	"github.com/oarlock/oarlock/raft"
)

// discountBrokenLinks returns the group's tolerance, given the one that it would have with working links. It leaves out
// voters until the rest all reach each other, and marks those voters if that lowers the tolerance. A voter that reaches both
// ends of a broken link is no substitute: one end may have a longer log, and refuse its vote.
func (e *evidence) discountBrokenLinks(members []Member, tolerates int) int {
	if tolerates <= 0 || !slices.ContainsFunc(members, func(m Member) bool { return len(m.brokenLinks) > 0 }) {
		return tolerates
	}
	rest := slices.Clone(members)
	for {
		worst := slices.MaxFunc(rest, func(a, b Member) int {
			// Among equals, leave out the voter that has least to give.
			return cmp.Or(cmp.Compare(len(a.cutOffFrom(rest)), len(b.cutOffFrom(rest))), cmp.Compare(a.lacks, b.lacks))
		})
		others := worst.cutOffFrom(rest)
		if len(others) == 0 {
			break
		}
		m := &rest[slices.IndexFunc(rest, func(m Member) bool { return m.ID == worst.ID && m.store == worst.store })]
		j := fitness.Judge(fitness.Replica{Unlinked: true})
		m.lacks, m.brokenLinks = m.lacks|j.Count, nil
		m.LinkDefect = fmt.Sprintf("%s (servers %v), so they cannot elect a leader together", j.CountReason, others)
		m.Defect = cmp.Or(m.Defect, m.LinkDefect)
	}
	lowered := max(0, tolerance(e.membership, rest)) // The present leader reaches all that are up.
	if lowered < tolerates {
		copy(members, rest)
	}
	return lowered
}

// cutOffFrom returns the running voters to which m has no link. Both ends must report that: after a restart, only the other
// end still remembers a broken link.
func (m Member) cutOffFrom(members []Member) (ids []raft.ServerID) {
	reports := func(a, b Member) bool { return a.voter && a.Up && slices.Contains(a.brokenLinks, uint64(b.ID)) }
	for _, other := range members {
		if reports(m, other) && reports(other, m) {
			ids = append(ids, other.ID)
		}
	}
	return ids
}
