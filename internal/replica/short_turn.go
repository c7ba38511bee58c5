package replica

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// A read takes three turns, in which most parts have nothing to do. So a busy replica handles reads in *short turns*,
// which leave out the background work. A full turn catches up on it soon (design/server.md#short-turns).

const (
	// fullTurnGapMax is the longest time for which short turns delay background work.
	fullTurnGapMax = 10 * time.Millisecond
	// shortTurnsMax limits the short turns in a row, because a virtual clock stands still while there is work.
	shortTurnsMax = 64
)

// isBackground reports whether a part may miss short turns. Its turn method then must not decide whether a request is
// served, and must not change the messages of others. A part that is not named here gets every turn.
func isBackground(p part) bool {
	switch p.(type) {
	case *membershipChanges, *leadershipTransfers, *successorSearch, *witnessRules, *identityCheck,
		*stateReplacement, *stateChecks, *checkLeader, *stateHashes, *quarantine, *sealFindings, *contradictions, *suspension,
		*snapshotter, *closeSnapshot, *snapshotFetcher, *outgoingStreams, *logRetention, *spaceWatch,
		*upgrades, *inspection, *seals, *answerHold, *outcomeSender, *panicReports, *wayBack, *lastBackup, *rollbacks,
		*quietMode, *gateCheck, *inflightProposals, *saveQueue, *oversizedEntries, *feedReaders, *lineageKeeper, *slowness:
		return true
	}
	return false
}

// shortTurns has the state that decides which turns of a replica are short.
type shortTurns struct {
	parts  []part        // the parts that get every turn; nil before the first short turn
	count  int           // the short turns since the last full turn
	fullAt time.Duration // the time from which no turn is short; a full turn is due then, unless count is 0
	streak int           // the turns since the last pause of fullTurnGapMax
}

// noteGap records the time since the previous turn.
func (s *shortTurns) noteGap(gap time.Duration) {
	if gap >= fullTurnGapMax {
		s.streak = 0
	}
	s.streak = min(s.streak+1, shortTurnsMax)
}

// deadline returns when a full turn must catch up on the background work, or raft.Never.
func (s *shortTurns) deadline() time.Duration {
	if s.count == 0 {
		return raft.Never
	}
	return s.fullAt
}

// mayShorten reports whether a turn may be short. It runs after the turn's messages and finished jobs.
func (r *Replica) mayShorten(now time.Duration, in *Inputs) bool {
	s := &r.short
	switch {
	case r.shared.logBudget.several.Load() || r.quiet.bonded || r.gate.barred:
		return false // Quiet groups, lazy inputs and the catalog gate rely on all steps of each turn.
	case s.streak <= len(r.membership.Voters)+len(r.membership.Learners):
		return false // A single round of heartbeats would save less than the additional full turn costs.
	case now >= s.fullAt || s.count >= shortTurnsMax:
		return false // Steady reads would postpone the background work for ever.
	case !in.hasOnlyReads():
		return false // Nobody would handle a command or an admin request.
	}
	return now < r.node.Deadline() // A short turn fires none of the Node's timers.
}

// hasOnlyReads reports whether there are inputs, and all of them are reads or the messages and jobs that serve reads.
func (in *Inputs) hasOnlyReads() bool {
	for i := range in.Messages {
		switch in.Messages[i].Type {
		case raft.MessageHeartbeatRequest, raft.MessageHeartbeatResponse, raft.MessageReadIndexRequest, raft.MessageReadIndexResponse:
		default:
			return false
		}
	}
	for _, j := range in.Finished {
		if !IsQuery(j) {
			return false
		}
	}
	return !in.hasOtherKinds() && !in.isEmpty()
}

// partsOfTurn returns the parts that the current turn calls. Even a short turn calls all of them if more than reads has
// happened, because a part may have to see that in the same turn. A new term or entry comes with a job that saves it, and a
// new role, leader or problem with an event.
func (r *Replica) partsOfTurn(commitMoved bool) []part {
	s := &r.short
	if s.count == 0 || commitMoved || len(r.work.Jobs)+len(r.work.Events) > 0 {
		return r.parts
	}
	if s.parts == nil {
		s.parts = slices.DeleteFunc(slices.Clone(r.parts), isBackground)
	}
	return s.parts
}
