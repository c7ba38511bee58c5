package health

import (
	"cmp"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// evidence is what the reports show about one group.
type evidence struct {
	reports    []wire.ReplicaReport
	membership raft.Membership
	leader     raft.ServerID // the working leader; 0 if no report shows one
	term       uint64
	view       *wire.ReplicaReport // the leader's own report; nil if only its followers have reported
}

// gatherEvidence finds the working leader with the highest term. It takes the membership from that leader's report, or
// else uses the newest membership in any report.
func gatherEvidence(reports []wire.ReplicaReport) evidence {
	e := evidence{reports: reports}
	e.membership = slices.MaxFunc(reports, func(a, b wire.ReplicaReport) int {
		// Break ties by the number of voters, because both the initial membership and an empty one have index 0.
		return cmp.Or(cmp.Compare(a.Membership.Index, b.Membership.Index),
			cmp.Compare(len(a.Membership.Membership.Voters), len(b.Membership.Membership.Voters)))
	}).Membership.Membership
	for i := range reports {
		r := &reports[i]
		leader := raft.ServerID(r.Leader)
		// Ignore the leader that a stopped, damaged or hung replica reports. Such a replica starts no election, so it never
		// forgets an old leader.
		remembers := r.Stopped || r.LostData || r.StorageHung && leader != r.Server
		if leader == 0 || remembers || r.Term < e.term {
			continue
		}
		// Use a follower's report only if the leader itself has not reported.
		reported := slices.ContainsFunc(reports, func(o wire.ReplicaReport) bool { return o.Server == leader && o.Term >= r.Term })
		switch {
		case leader == r.Server && hasMajority(r):
			e.leader, e.term, e.view = leader, r.Term, r
		case !reported:
			e.leader, e.term, e.view = leader, r.Term, nil
		}
	}
	if e.view != nil {
		e.membership = e.view.Membership.Membership
	}
	return e
}

// hasMajority reports whether a majority responds to a leader. Without one, the leader itself may be cut off.
func hasMajority(leader *wire.ReplicaReport) bool {
	return spareVoters(leader.Membership.Membership, func(m raft.Member) bool {
		f := followerOf(leader, m)
		return describes(leader, m) || f != nil && !f.Silent
	}) >= 0
}

// describes reports whether r is about m.
func describes(r *wire.ReplicaReport, m raft.Member) bool {
	return r.Server == m.ID && r.Store == m.Store
}

func followerOf(leader *wire.ReplicaReport, m raft.Member) *wire.FollowerReport {
	for i := range leader.Followers {
		if f := &leader.Followers[i]; raft.ServerID(f.Server) == m.ID && f.Store == m.Store {
			return f
		}
	}
	return nil
}

// isLeader reports whether m is known to lead. Followers name only the id of their leader, which is not enough while the
// membership lists two stores for that id.
func (e *evidence) isLeader(m raft.Member) bool {
	if e.view != nil {
		return describes(e.view, m)
	}
	return e.leader == m.ID && !slices.ContainsFunc(e.membership.Members(), func(o raft.Member) bool { return o.ID == m.ID && o != m })
}

func (e *evidence) judgeMember(member raft.Member) Member {
	m := Member{ID: member.ID, Address: member.Address, Role: "joining", store: member.Store}
	var own wire.ReplicaReport
	answered, replaced := false, false
	for i := range e.reports {
		if r := &e.reports[i]; describes(r, member) {
			own, answered = *r, true
		} else if r.Server == member.ID {
			replaced = true
		}
	}
	leads, seen := e.isLeader(member), wire.FollowerReport{}
	switch m.voter = e.membership.IsVoter(member.ID, member.Store); {
	case leads:
		m.Role = "leader"
	case m.voter:
		m.Role = "voter"
	case slices.Contains(e.membership.Learners, member):
		m.Role = "learner"
	}
	if e.view != nil && !leads {
		seen.Silent = true
		if f := followerOf(e.view, member); f != nil {
			seen, m.Old, m.Behind = *f, f.Old, &f.Behind
		}
	}
	follows := raft.ServerID(own.Leader) == e.leader && own.Term == e.term
	switch m.Defect = outage(&own, &seen); {
	case m.Defect != "":
	case answered && (seen.Silent || e.view == nil && e.leader != 0 && !leads && !follows):
		m.Defect = "runs, but has no contact with the leader"
	case !answered && replaced && (seen.Silent || e.view == nil && !leads):
		m.Defect = "runs on another store, so the group cannot count on it yet"
	case seen.Silent:
		m.Defect = "is silent: it does not answer the leader"
	case !answered && e.view == nil && !leads:
		m.Defect, m.Unknown = "is silent: it is down, cannot be reached from here, or is too old to report", true
	default:
		m.judgeRunning(&own, &seen, answered)
	}
	return m
}

// outage returns why a running server does not count as up for the group, or "".
func outage(own *wire.ReplicaReport, seen *wire.FollowerReport) string {
	switch {
	case own.NotOpen:
		return "has not opened the group"
	case own.Stopped:
		return "has stopped"
	case own.LostData || seen.LostData && !seen.Silent:
		return "has lost data, and does not count until its store is replaced"
	case own.StorageHung:
		return "has a disk that does not respond"
	}
	return ""
}

// judgeRunning marks m as up, and records its defect, if any, and whether it can store writes and serve clients.
func (m *Member) judgeRunning(own *wire.ReplicaReport, seen *wire.FollowerReport, answered bool) {
	full := own.DiskFull || seen.DiskFull
	receives := !seen.Fetching && !seen.Stalled
	m.Up, m.stores = true, !full && receives
	m.witness = own.Witness || !answered && seen.Witness
	m.serves = !m.witness && receives && !own.NoSnapshot && !own.Quarantined && !own.ApplyHung
	switch {
	case full:
		m.Defect = "has a full disk, so it stores no new writes"
	case seen.Fetching:
		m.Defect = "is fetching a snapshot, and stores no new writes until it has caught up"
	case seen.Stalled:
		m.Defect = "answers the leader, but receives no entries, so it stores no new writes"
	case own.Quarantined:
		m.Defect = "is quarantined: it votes, but serves no clients"
	case own.NoSnapshot:
		m.Defect = "waits for a snapshot: it votes, but serves no clients"
	case own.ApplyHung:
		m.Defect = "has a state machine that hangs: it votes, but serves no clients"
	case !answered && m.Role == "leader":
		m.Defect = "leads, but sent no report: it cannot be reached from here, or is too old to report"
	case !answered && !seen.Old:
		m.Defect = "answers the leader, but sent no report"
	}
}
