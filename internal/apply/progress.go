package apply

import (
	"github.com/oarlock/oarlock/internal/watch"
	"github.com/oarlock/oarlock/statemachine"
)

// ProgressFollower is a layer whose queries depend on how far the log is executed (design/tables.md#watches).
type ProgressFollower interface {
	// FollowProgress follows each batch of entries and each replacement of the state, before any query.
	FollowProgress(p watch.Progress)
}

// reportProgress does nothing in an Applier that only borrows the machine. Its owner reports a replaced state afterwards.
func (a *Applier) reportProgress(isReplaced bool) {
	if a.follower != nil && a.histories != nil {
		a.follower.FollowProgress(watch.Progress{
			Index: uint64(a.index), Time: a.clusterTime, IsReplaced: isReplaced, Budget: a.histories, Running: a.ctx,
		})
	}
}

// SetQueryTime gives the queries of a machine without a server their cluster time, which no snapshot has.
func SetQueryTime(m statemachine.StateMachine, nanos int64) {
	if follower, ok := m.(ProgressFollower); ok {
		follower.FollowProgress(watch.Progress{Time: nanos})
	}
}
