package inspect

import (
	"syscall"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func isLeadingWitness(a Answer) bool {
	g, _ := a.Group(raft.DefaultGroup)
	return g.Witness && g.Fenced == "" && a.isLeader(raft.DefaultGroup)
}

// onlyWitnesses returns the replicas of the servers that have answered if all of them are witnesses, and otherwise nil.
func onlyWitnesses(answers []Answer) (witnesses []client.GroupStatus) {
	for _, a := range answers {
		if g, _ := a.Group(raft.DefaultGroup); g.Witness {
			witnesses = append(witnesses, g)
		} else if a.Err == nil {
			return nil
		}
	}
	return witnesses
}

// stoppedBesideWitnesses reports the voters that refuse the connection as stopped, if only witnesses answer and none knows
// a leader. A voter that is merely silent stays unknown: the witness's site may be cut off from a running cluster.
func stoppedBesideWitnesses(answers []Answer) (reports []wire.ReplicaReport) {
	var newest client.GroupStatus
	for _, g := range onlyWitnesses(answers) {
		if g.Leader != 0 {
			return nil
		}
		if g.Membership.Index >= newest.Membership.Index {
			newest = g
		}
	}
	for _, a := range answers {
		if m, known := newest.Membership.Membership.Member(a.ID); known && errno.Is(a.Err, syscall.ECONNREFUSED) {
			reports = append(reports, wire.ReplicaReport{Group: raft.DefaultGroup, Server: m.ID, Store: m.Store, Stopped: true})
		}
	}
	return reports
}
