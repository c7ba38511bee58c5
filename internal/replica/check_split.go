package replica

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A group is split if no majority of its voters has one state. Each new leader would then give other results, so the leader
// rejects commands until an operator has chosen a state (design/upgrades.md#splits).

// splitLevelMin is the first level whose leaders all know the finding, and whose snapshots cannot make correct replicas differ.
const splitLevelMin = 3

// judgeSplit begins or ends a split after a check of the given full members.
func (q *quarantine) judgeSplit(check *wire.CheckRequest, members raft.Membership) {
	isSplit, isDecided := compare.JudgeSplit(check.Reports, members)
	switch {
	case isDecided && !isSplit:
		q.setSplit(0)
	case isSplit && q.findings.Split == 0 && q.r.applier.Rules().Level >= splitLevelMin:
		q.setSplit(check.Index)
	}
}

// setSplit stores the index of the check that has found a split, or zero, and lists the problem.
func (q *quarantine) setSplit(index raft.Index) {
	if q.findings.Split != index {
		q.changeFindings(func(f *compare.Findings) { f.Split = index })
		q.r.checks.reportProblem("split", q.splitProblem())
	}
}

func (q *quarantine) splitProblem() error {
	if q.findings.Split == 0 {
		return nil
	}
	return fmt.Errorf("no majority of the servers had the same state at entry %d, so the group rejects commands: look for a clock, "+
		"random numbers or map order in your commands; compare the states with `oarlock state save`, make the server with the state to "+
		"keep the leader with `oarlock leader transfer ID`, and run `oarlock state replace ID --force` for each other server", q.findings.Split)
}

// splitRejection returns the error for a command that reaches the leader of a split group, or nil.
func (q *quarantine) splitRejection() error {
	if q.findings.Split == 0 || q.r.role != raft.RoleLeader {
		return nil
	}
	if cause := q.r.answers.first.split; cause != "" {
		return fmt.Errorf("%w: %s; %w", wire.ErrRejected, cause, q.splitProblem())
	}
	return fmt.Errorf("%w: %w", wire.ErrRejected, q.splitProblem())
}
