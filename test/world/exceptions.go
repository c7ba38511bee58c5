//go:build linux

package world

import (
	"errors"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// This file has the known limits of the product that would break a rule (docs/dev/testing.md#exceptions). Each is
// excused only by evidence of its cause in the run, never by the seed or the environment. scenes.go provokes each of them.

// exception names a known limit of the product.
type exception string

const (
	reportsDelayClose    exception = "reports of backups delay a shutdown"
	voteOutlastsTransfer exception = "a successor's vote outlasts a transfer"
	onlyLearnerHasState  exception = "only a learner has the state"
)

func (w *world) excuse(e exception) {
	w.logf("  exception: %s", e)
	w.result.Exceptions = append(w.result.Exceptions, e)
}

// slowSyncMin is the length from which a sync counts as evidence of a slow disk.
const slowSyncMin = 100 * time.Millisecond

func isSlowSync(s virtual.Sync) bool { return s.To-s.From >= slowSyncMin }

// coversPeriod reports whether one of the syncs, in the order of their starts, was in progress at every moment of p.
func coversPeriod(syncs []virtual.Sync, p period) bool {
	busyUntil := p.from
	for _, s := range syncs {
		if s.From <= busyUntil && busyUntil <= s.To {
			if s.To >= p.to {
				return true
			}
			busyUntil = s.To
		}
	}
	return false
}

// closeNode closes the node of the calling process. Close may time out, if reports of backups have kept a slow disk busy.
// A second Close must then succeed, and take less time than those reports did. So nothing has hung.
func (w *world) closeNode(node *oarlock.Node) error {
	p, began := virtual.Current(), w.Elapsed()
	err := node.Close()
	if err == nil || !p.Alive() || !onlyJobsAreStuck.MatchString(err.Error()) {
		return err
	}
	timedOutAt := w.Elapsed()
	if again := node.Close(); again != nil {
		return errors.Join(err, again)
	}
	if overrun := w.Elapsed() - timedOutAt; overrun >= slowReportTime(p.Syncs, began) {
		return err
	}
	w.excuse(reportsDelayClose)
	return nil
}

// onlyJobsAreStuck matches the error of a Close that names only jobs which write records, and so may wait behind a report.
var onlyJobsAreStuck = regexp.MustCompile(`^server: close: shutdown did not complete in time\nbackground jobs are still running` +
	`(\na snapshot of group \d+ is still being written)*$`)

// slowReportTime returns how long a process has needed since the given time to store reports of backups on a slow disk.
func slowReportTime(syncs []virtual.Sync, since moment) (total time.Duration) {
	const syncsPerReport = 3 // its file and two directories, of which only the file has a name that shows the purpose
	for _, s := range syncs {
		if s.From >= since && isSlowSync(s) && strings.HasPrefix(filepath.Base(s.Path), "last_backup.") {
			total += syncsPerReport * (s.To - s.From)
		}
	}
	return total
}

// termsLostToSlowVotes counts the terms of a group, after the given one, that had no leader for this reason: the old leader
// gave up a transfer while its successor was still saving its own vote on a slow disk. The old leader then appends
// entries, so the successor's requests for votes are refused when they finally go out.
func termsLostToSlowVotes(events []event, group raft.GroupID, after raft.Term) (count raft.Term) {
	events = slices.DeleteFunc(slices.Clone(events), func(e event) bool { return e.group != group })
	lost := map[raft.Term]bool{}
	for _, candidacy := range events {
		if candidacy.kind != becameCandidate || candidacy.term <= after {
			continue
		}
		slowLogSyncs := slices.DeleteFunc(slices.Clone(candidacy.process.Syncs), func(s virtual.Sync) bool {
			return !isSlowSync(s) || !strings.Contains(s.Path, "/log/")
		})
		wasGivenUp := slices.ContainsFunc(events, func(e event) bool {
			isItsTransfer := e.kind == failedTransfer && e.successor == candidacy.server && e.term+1 == candidacy.term
			return isItsTransfer && e.at >= candidacy.at && coversPeriod(slowLogSyncs, period{candidacy.at, e.at})
		})
		hadLeader := slices.ContainsFunc(events, func(e event) bool { return e.kind == becameLeader && e.term == candidacy.term })
		if wasGivenUp && !hadLeader {
			lost[candidacy.term] = true
		}
	}
	return raft.Term(len(lost))
}

// excusesSuccessfulStatus reports whether `oarlock status` may succeed with this output, although a group takes no writes.
// Its exit status counts the state of a learner, so only its verdict shows that the voters have lost theirs.
func (w *world) excusesSuccessfulStatus(output string, running []*server) bool {
	var statuses []client.Status
	for _, s := range running {
		status, _, err := w.ask(s)
		if err != nil {
			return false
		}
		statuses = append(statuses, status)
	}
	if !strings.Contains(output, "is stopped") || !hasStateOnlyOnLearners(statuses) {
		return false
	}
	w.excuse(onlyLearnerHasState)
	return true
}

// hasStateOnlyOnLearners reports whether there is a group whose state a learner has, but none of the voters.
func hasStateOnlyOnLearners(statuses []client.Status) bool {
	onVoter, onLearner := map[raft.GroupID]bool{}, map[raft.GroupID]bool{}
	for _, s := range statuses {
		for _, g := range s.Groups {
			switch {
			case g.NoSnapshot != "" || g.Witness:
			case g.Membership.Membership.IsVoter(s.Server, s.Store):
				onVoter[g.Group] = true
			default:
				onLearner[g.Group] = true
			}
		}
	}
	for group := range onLearner {
		if !onVoter[group] {
			return true
		}
	}
	return false
}
