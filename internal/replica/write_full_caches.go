package replica

import (
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// refuseForFullCaches answers busy to the commands whose sessions have too many bytes of results
// (design/clients.md#full-caches). The other proposals keep their order.
//
// Keeping such a command here instead could block it for ever. Only a later command shows that the floor has risen, and the
// client may have none.
func (q *proposalQueue) refuseForFullCaches(in *Inputs) {
	r := q.r
	if !r.applier.HasFullCaches() || r.node.Role() != raft.RoleLeader {
		return
	}
	// One idle session can stay full for an hour, so the proposals of the others are not copied without a need.
	if !slices.ContainsFunc(in.proposals[in.proposalsHandled:], func(p proposal) bool { return q.fullCacheError(&p) != nil }) {
		return
	}
	var passed []proposal
	for _, p := range in.proposals[in.proposalsHandled:] {
		if why := q.fullCacheError(&p); why != nil {
			r.answer(p.done, nil, why)
			in.proposalsHandled++
		} else {
			passed = append(passed, p)
		}
	}
	copy(in.proposals[in.proposalsHandled:], passed)
}

func (q *proposalQueue) fullCacheError(p *proposal) error {
	if p.Kind != raft.KindCommand {
		return nil
	}
	return q.r.applier.FullCacheError(commandOf(p))
}
