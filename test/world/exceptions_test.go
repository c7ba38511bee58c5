//go:build linux

package world

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// These tests take away one piece of evidence at a time. The scenes show that the real product gives that evidence.

func syncOf(path string, fromMs, toMs int) virtual.Sync {
	return virtual.Sync{Path: path, From: time.Duration(fromMs) * time.Millisecond, To: time.Duration(toMs) * time.Millisecond}
}

func TestOnlySlowReportsDuringAShutdownExcuseIt(t *testing.T) {
	const report = "/data/snapshots/1/last_backup.record-new"
	syncs := []virtual.Sync{
		syncOf(report, 0, 500),     // before the shutdown
		syncOf(report, 1000, 1050), // on a fast disk
		syncOf("/data/snapshots/1/seals.record-new", 2000, 2500),
	}
	require.Zero(t, slowReportTime(syncs, time.Second))
	require.Equal(t, 1500*time.Millisecond, slowReportTime(append(syncs, syncOf(report, 3000, 3500)), time.Second))
}

func TestOnlyAShutdownThatWaitsForJobsIsExcused(t *testing.T) {
	const timeout, jobs = "server: close: shutdown did not complete in time", "\nbackground jobs are still running"
	for text, isExcusable := range map[string]bool{
		timeout + jobs: true,
		timeout + jobs + "\na snapshot of group 1 is still being written":            true,
		timeout + jobs + "\na call to the state machine of group 1 has not returned": false,
		timeout + "\na write to the Raft log has not returned" + jobs:                false,
		timeout + "\nthe transport is still closing":                                 false,
	} {
		require.Equal(t, isExcusable, onlyJobsAreStuck.MatchString(text), text)
	}
}

func TestALostTermIsExcusedOnlyWithAllItsEvidence(t *testing.T) {
	const segment = "/data/log/segments/1.segment"
	type run struct {
		syncs                       []virtual.Sync
		candidacy, transfer, winner event
	}
	count := func(change func(*run)) int {
		r := run{
			syncs:     []virtual.Sync{syncOf(segment, 900, 1400), syncOf(segment, 1400, 1900)},
			candidacy: event{kind: becameCandidate, group: 1, term: 5, server: 2, at: time.Second},
			transfer:  event{kind: failedTransfer, group: 1, term: 4, server: 1, successor: 2, at: 1600 * time.Millisecond},
			winner:    event{kind: becameLeader, group: 1, term: 6, server: 1, at: 3 * time.Second},
		}
		change(&r)
		r.candidacy.process = &virtual.Process{Syncs: r.syncs}
		return int(termsLostToSlowVotes([]event{r.candidacy, r.transfer, r.winner}, 1, 4))
	}
	require.Equal(t, 1, count(func(*run) {}))
	for name, change := range map[string]func(*run){
		"no transfer has failed":        func(r *run) { r.transfer.kind = 0 },
		"it was in another group":       func(r *run) { r.transfer.group = 2 },
		"it was in another term":        func(r *run) { r.transfer.term = 3 },
		"it had another successor":      func(r *run) { r.transfer.successor = 3 },
		"it ended before the candidacy": func(r *run) { r.transfer.at = 950 * time.Millisecond },
		"the vote was durable in time":  func(r *run) { r.syncs = r.syncs[:1] },
		"the disk was idle in between":  func(r *run) { r.syncs[1].From += time.Millisecond },
		"the disk wrote a snapshot":     func(r *run) { r.syncs[1].Path = "/data/snapshots/1" },
		"the disk was fast": func(r *run) {
			r.syncs, r.transfer.at = []virtual.Sync{syncOf(segment, 1000, 1050)}, 1020*time.Millisecond
		},
		"the term had a leader":          func(r *run) { r.winner.term = 5 },
		"an earlier check has seen that": func(r *run) { r.candidacy.term, r.transfer.term = 4, 3 },
	} {
		require.Zero(t, count(change), name)
	}
}

func TestOnlyLinesWithEvidenceBecomeEvents(t *testing.T) {
	const ended = `msg="leadership transfer ended" server=1 group=7 term=4 peer=2`
	for line, want := range map[string]event{
		ended + ` error="it has failed"`: {kind: failedTransfer, group: 7, term: 4, successor: 2},
		ended:                            {},
		"msg=role server=1 group=7 term=4 role=candidate":      {kind: becameCandidate, group: 7, term: 4},
		"msg=role server=1 group=7 term=4 role=pre-candidate":  {},
		`msg="active version" server=1 group=1 term=2 level=3`: {kind: finalized, group: 1, term: 2},
	} {
		got, ok := parseEvent("level=INFO " + line + "\n")
		require.Equal(t, want.kind != 0, ok, line)
		if ok {
			require.Equal(t, want, got, line)
		}
	}
}

func TestSceneMustHaveExactlyItsResult(t *testing.T) {
	excused, failing := scene{name: "a", needs: onlyLearnerHasState}, scene{name: "a", failure: "no cause"}
	needed := []exception{onlyLearnerHasState}
	require.NoError(t, excused.judge(result{Exceptions: needed}))
	require.Error(t, excused.judge(result{}))
	require.Error(t, excused.judge(result{Exceptions: needed, Failure: &failure{Move: "a", What: "no cause"}}))
	require.NoError(t, failing.judge(result{Failure: &failure{Move: "a", What: "no cause"}}))
	require.Error(t, failing.judge(result{}))
	require.Error(t, failing.judge(result{Failure: &failure{Move: "a", What: "another"}}))
	require.Error(t, failing.judge(result{Failure: &failure{Move: "start", What: "no cause"}}))
}

func TestASuccessfulStatusIsExcusedOnlyIfALearnerAloneHasTheState(t *testing.T) {
	members := raft.MembershipAt{Membership: raft.Membership{Voters: []raft.Member{{ID: 1}, {ID: 2}}, Learners: []raft.Member{{ID: 3}}}}
	isExcused := func(replicas ...client.GroupStatus) bool {
		var statuses []client.Status
		for k, g := range replicas {
			g.Group, g.Membership = 1, members
			statuses = append(statuses, client.Status{Server: raft.ServerID(k + 1), Groups: []client.GroupStatus{g}})
		}
		return hasStateOnlyOnLearners(statuses)
	}
	var intact, waiting, witness client.GroupStatus
	waiting.NoSnapshot, witness.Witness = "its storage is missing", true
	require.True(t, isExcused(waiting, waiting, intact))
	require.True(t, isExcused(waiting, witness, intact))
	require.False(t, isExcused(waiting, intact, intact))
	require.False(t, isExcused(waiting, waiting, waiting))
}
