package health

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// ShardEvidence is what the command or a server's monitor has learned about the shards.
type ShardEvidence struct {
	wire.ShardSurvey
	Catalog *catalog.State
	// Groups is the verdict on the other groups. It shows which of the silent servers are dead.
	Groups Verdict
	// Silent has the servers that were asked, and have not answered. A server that is neither here nor in Answered is hidden.
	Silent map[raft.ServerID]bool
	// Describe returns the problems of a replica in more detail than its report, or "". It may be nil.
	Describe func(raft.GroupID, raft.ServerID) string
}

// ShardFinding is the judgement of one shard, or of the catalog.
type ShardFinding struct {
	Leader raft.ServerID // 0 if no working leader is known
	// Leaderless is true if no server that has answered knows a working leader.
	Leaderless bool
	// Stopped is true if the group accepts no writes. A leaderless group is not stopped if servers that cannot be reached may lead it.
	Stopped  bool
	Degraded bool // a member is down or has a defect
	Hidden   bool // only hidden servers know the state of a member
	Notes    []string
	// Replicas has the members that are not healthy: StateSilent, StateNoLeader or StateProblem.
	Replicas map[raft.ServerID]State
}

// StateSilent is the state of a replica whose server does not answer.
const StateSilent State = "silent"

// ShardVerdict is the judgement of all shards.
type ShardVerdict struct {
	Catalog *catalog.State
	// Findings has the catalog, and each shard that has been created.
	Findings map[raft.GroupID]ShardFinding
	Counts   ShardCounts

	seen map[raft.GroupID]ShardFinding // the findings before their confirmation
}

// JudgeShards judges the shards. The servers and the catalog are read at different times, and leaders change during moves.
// So a problem counts only if earlier, the verdict of at least an election timeout ago, has seen one too. earlier may be nil.
func JudgeShards(e ShardEvidence, earlier *ShardVerdict) *ShardVerdict {
	v := &ShardVerdict{Catalog: e.Catalog, Findings: make(map[raft.GroupID]ShardFinding), seen: make(map[raft.GroupID]ShardFinding)}
	j := shardJudge{ShardEvidence: e, reports: make(map[raft.GroupID][]wire.ReplicaReport)}
	for _, r := range e.Reports {
		j.reports[r.Group] = append(j.reports[r.Group], r)
	}
	var voters []catalog.Store
	for _, s := range e.Catalog.Servers {
		if s.Voter {
			voters = append(voters, s.Store)
		}
	}
	v.Findings[catalog.Group] = v.confirm(catalog.Group, j.examine(catalog.Group, voters, voters), earlier)
	v.Counts.catalogStopped = v.Findings[catalog.Group].Stopped
	for _, set := range e.Catalog.Sets {
		for _, id := range set.Groups {
			before, r := cmp.Or(earlier, v).Catalog.Record(id), e.Catalog.Record(id)
			staysActive := before != nil && before.Phase == catalog.Active && r.Phase == catalog.Active
			if !staysActive && r.Phase != catalog.Recovering {
				continue
			}
			f := ShardFinding{Leaderless: true, Stopped: true, Notes: []string{r.RecoveryAdvice()}}
			if r.RecoveryAdvice() == "" {
				f = v.confirm(id, j.examine(id, r.Members, stayingMembers(before, r)), earlier)
				// A member that is leaving still counts for the majority.
				f.Degraded = f.Degraded || slices.ContainsFunc(r.Members, func(m catalog.Store) bool {
					return !slices.Contains(r.Wanted, m.Server) && !IsUp(e.Catalog, m)
				})
			}
			v.Findings[id] = f
			v.Counts.add(r, f)
		}
	}
	return v
}

// stayingMembers leaves out the replicas that are being added or removed, which normally look unhealthy for a while.
func stayingMembers(before, r *catalog.Record) []catalog.Store {
	return slices.DeleteFunc(slices.Clone(r.Members), func(m catalog.Store) bool {
		return !slices.Contains(before.Members, m) || !slices.Contains(before.Wanted, m.Server) || !slices.Contains(r.Wanted, m.Server)
	})
}

// confirm returns the earlier finding instead of one with a new problem.
func (v *ShardVerdict) confirm(group raft.GroupID, found ShardFinding, earlier *ShardVerdict) ShardFinding {
	v.seen[group] = found
	first, judged := cmp.Or(earlier, new(ShardVerdict)).seen[group]
	hasLostLeader := found.Leader == 0 && first.Leader != 0
	hasFirstNotes := len(found.Notes) > 0 && len(first.Notes) == 0
	if judged && (hasLostLeader || hasFirstNotes) {
		return first
	}
	return found
}

type shardJudge struct {
	ShardEvidence
	reports map[raft.GroupID][]wire.ReplicaReport
}

// examine returns what the reports show about a group. A silent member makes the group degraded, but gets no note while
// there is a leader: the output shows that server once, not for each of thousands of shards.
func (j *shardJudge) examine(group raft.GroupID, members, staying []catalog.Store) (f ShardFinding) {
	var verdict GroupVerdict
	reports := j.reports[group]
	if len(reports) > 0 {
		verdict = judgeGroup(group, withMembership(reports, members))
	}
	if verdict.Level != LevelDown || verdict.rejects {
		f.Leader = verdict.Leader
	}
	f.Leaderless = f.Leader == 0 && (len(reports) > 0 || !isMajority(members, j.isHidden))
	mayLeadUnseen := func() bool { return verdict.Leader == 0 && isMajority(members, j.mayRunUnseen) }
	f.Stopped = verdict.rejects || f.Leaderless && !mayLeadUnseen()
	f.Hidden = f.Leader == 0 && !f.Leaderless
	for _, m := range staying {
		judged := Member{Defect: "does not answer", Unknown: true}
		at := slices.IndexFunc(verdict.Members, func(o Member) bool { return o.ID == m.Server })
		if at >= 0 {
			judged = verdict.Members[at]
		}
		if judged.Unknown && !f.Leaderless && j.isHidden(m) {
			f.Hidden = true
			continue
		}
		defect, state := judged.Defect, StateSilent
		store, answered := j.Answered[m.Server]
		if answered && store == m.ID {
			defect, state = j.describeReplica(group, m.Server, defect)
		} else if f.Leader != 0 && (at < 0 || judged.Up) {
			defect = "" // The leader can reach this server, or the server is no longer a member.
		}
		if defect == "" && f.Leaderless {
			f.mark(m.Server, StateNoLeader)
		}
		if defect == "" {
			continue
		}
		f.Degraded = true
		f.mark(m.Server, state)
		if answered || f.Leaderless {
			f.Notes = append(f.Notes, fmt.Sprintf("server %d %s", m.Server, defect))
		}
	}
	if f.Leaderless {
		f.Notes = slices.Insert(f.Notes, 0, "no leader")
	}
	return f
}

func (f *ShardFinding) mark(server raft.ServerID, state State) {
	if f.Replicas == nil {
		f.Replicas = make(map[raft.ServerID]State)
	}
	f.Replicas[server] = state
}

// withMembership takes the membership from the catalog if no report has one. In a survey, only leaders send it.
func withMembership(reports []wire.ReplicaReport, members []catalog.Store) []wire.ReplicaReport {
	if slices.ContainsFunc(reports, func(r wire.ReplicaReport) bool { return !r.Membership.Membership.IsZero() }) {
		return reports
	}
	reports = slices.Clone(reports)
	for _, m := range members {
		reports[0].Membership.Membership.Voters = append(reports[0].Membership.Membership.Voters, raft.Member{ID: m.Server, Store: m.ID})
	}
	return reports
}

func isMajority(members []catalog.Store, counts func(catalog.Store) bool) bool {
	return 2*len(slices.DeleteFunc(slices.Clone(members), counts)) < len(members)
}

// isHidden reports whether a server was not asked, but is up according to the catalog. With TLS, the command cannot ask a
// server that the configuration file lacks.
func (j *shardJudge) isHidden(m catalog.Store) bool {
	_, answered := j.Answered[m.Server]
	return !answered && !j.Silent[m.Server] && IsUp(j.Catalog, m)
}

// mayRunUnseen reports whether a server has not answered, and is not known to be down.
func (j *shardJudge) mayRunUnseen(m catalog.Store) bool {
	_, answered := j.Answered[m.Server]
	return !answered && j.Catalog.Knows(m) && !j.Groups.IsDown(m.Server)
}

// IsDown reports whether the default group shows that a server is down. Silence alone does not: the caller may be cut off.
func (v Verdict) IsDown(server raft.ServerID) bool {
	if len(v.Groups) == 0 || v.Groups[0].Group != raft.DefaultGroup {
		return false
	}
	mayRun := func(m Member) bool { return m.ID == server && (m.Up || m.Unknown) }
	return len(v.Groups[0].Members) > 0 && !slices.ContainsFunc(v.Groups[0].Members, mayRun)
}

// describeReplica returns what is wrong with the replica of a server that has answered, or "". If it finds no problem
// itself, it returns defect, which comes from the judgement of the whole group.
func (j *shardJudge) describeReplica(group raft.GroupID, server raft.ServerID, defect string) (string, State) {
	if j.Describe != nil {
		if details := j.Describe(group, server); details != "" {
			return details, StateProblem
		}
	}
	at := slices.IndexFunc(j.reports[group], func(r wire.ReplicaReport) bool { return r.Server == server })
	switch {
	case at < 0:
		return "has not opened the group", StateProblem
	case defect == "" && j.reports[group][at].Troubled:
		return "reports a problem, which `oarlock status` shows", StateProblem
	}
	return defect, StateProblem
}

// StageOf is like the function StageOf, but also counts what the servers have reported. v may be nil.
func (v *ShardVerdict) StageOf(state *catalog.State, r *catalog.Record) Stage {
	stage := StageOf(state, r)
	if v == nil || r.Phase != catalog.Active {
		return stage
	}
	switch f := v.Findings[r.ID]; {
	case f.Stopped, f.Leaderless:
		return StageUnavailable
	case f.Degraded && (stage == StageSettled || stage == StageErasing):
		return StageDegraded
	}
	return stage
}

// ShardCounts counts shards by their health.
type ShardCounts struct {
	Active    int
	Stopped   int // shards that accept no writes
	Unreached int // shards without a leader among the servers that have answered, which the others may lead
	Degraded  int // shards that accept writes, but have a member that is down or has a defect
	Unknown   int // shards without a known defect, of which too few servers were asked

	members        int // the lowest number of members of any counted shard
	catalogStopped bool
}

func (c *ShardCounts) add(r *catalog.Record, f ShardFinding) {
	c.Active++
	if c.Active == 1 || len(r.Members) < c.members {
		c.members = len(r.Members)
	}
	switch {
	case f.Stopped:
		c.Stopped++
	case f.Leaderless:
		c.Unreached++
	case f.Degraded:
		c.Degraded++
	case f.Hidden:
		c.Unknown++
	}
}

// WithShards combines v, the verdict on a cluster's other groups, with the health of its shards.
func (v Verdict) WithShards(c ShardCounts) Verdict {
	level, text := LevelOK, ""
	switch {
	case c.Stopped > 0:
		level, text = LevelDown, fmt.Sprintf("%d of %d shards are stopped", c.Stopped, c.Active)
	case c.Unreached > 0:
		level, text = LevelUnknown, fmt.Sprintf("%d of %d shards are stopped, unless servers that cannot be reached from here lead them", c.Unreached, c.Active)
	case c.Degraded > 0:
		level, text = LevelDegraded, fmt.Sprintf("%d of %d shards have a replica that is down or has a defect", c.Degraded, c.Active)
	case c.Unknown > 0:
		level, text = LevelUnknown, fmt.Sprintf("the state of %d of %d shards is unknown, because some of their servers were not asked", c.Unknown, c.Active)
	case c.catalogStopped:
		level, text = LevelDegraded, "the catalog is stopped, so no shard can be created or moved"
	case c.Active > 0 && !slices.ContainsFunc(v.Groups, func(g GroupVerdict) bool { return g.Tolerates <= (c.members-1)/2 }):
		v.Text += fmt.Sprintf(", but a shard survives %d", (c.members-1)/2)
		return v
	default:
		return v
	}
	areBothDegraded := level == LevelDegraded && v.Level == LevelDegraded
	survivesNoFailure := slices.ContainsFunc(v.Groups, func(g GroupVerdict) bool { return g.Tolerates < 1 })
	if level > v.Level || areBothDegraded && !survivesNoFailure {
		v.Level, v.Text, text = level, text, "without the shards: "+v.Text
	}
	v.Notes = append(slices.Clone(v.Notes), text)
	return v
}
