package inspect

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Shards is the status of the shards. Scripts rely on the JSON names.
type Shards struct {
	CatalogLeader raft.ServerID         `json:"catalog_leader"` // 0 if the catalog has no leader
	Paused        bool                  `json:"paused"`
	Sets          []SetStatus           `json:"sets"`
	Servers       []health.ServerShards `json:"servers"`
	Moves         []ShardMove           `json:"moves"`
	Problems      []ShardProblem        `json:"problems"`
	Deleting      int                   `json:"deleting"` // shards of deleted sets that a server has yet to erase
	Retired       []raft.GroupID        `json:"retired"`  // the groups that a recovery has replaced, and whose data is kept

	Silent    map[raft.ServerID]bool  `json:"-"` // the servers that did not answer
	Conflicts map[ReplicaKey][]string `json:"-"`
	Backups   []Backup                `json:"-"` // of the catalog and of each shard
	Failure   error                   `json:"-"` // why the catalog could not be read; the other fields are then empty

	state      *catalog.State
	counts     health.ShardCounts
	leaderless []string // the names of the shards that have no leader
	findings   map[raft.GroupID]shardFinding
}

// Backup is the newest last good backup that any server knows for a group.
type Backup struct {
	Of     string    // such as "group 2" or "shard users/7"
	Time   time.Time // zero if none is known
	Unseen bool      // no server of the group was asked
}

// SetStatus has the totals of a shard set.
type SetStatus struct {
	Name     string `json:"name"`
	Kind     string `json:"kind"`
	Shards   int    `json:"shards"`
	Replicas int    `json:"replicas"`
	Creating int    `json:"creating"`
	Moving   int    `json:"moving"`
	Degraded int    `json:"degraded"`
	NoLeader int    `json:"no_leader"`
	Unknown  int    `json:"unknown,omitempty"` // too few of the shard's servers were asked
}

// ShardKey names a shard, or the catalog if Set is empty.
type ShardKey struct {
	Set   string       `json:"set"`
	Shard int          `json:"shard"`
	Group raft.GroupID `json:"group"`
}

// String returns SET/NUMBER, or "(catalog)".
func (k ShardKey) String() string {
	if k.Set == "" {
		return "(catalog)"
	}
	return fmt.Sprintf("%s/%d", k.Set, k.Shard)
}

// ShardMove is a shard that is changing its servers.
type ShardMove struct {
	ShardKey
	From []raft.ServerID `json:"from"`
	To   []raft.ServerID `json:"to"`
}

// ShardProblem says what is wrong with a shard, or with the catalog.
type ShardProblem struct {
	ShardKey
	Leader raft.ServerID `json:"leader"` // 0 if the group has no working leader
	Notes  []string      `json:"notes"`
}

// observeShards returns the status of the shards, and the server answers that it is based on. It reports only problems that
// persist in a second check, because the answers and the catalog are read at different times, and leaders change during moves.
func observeShards(answers []Answer, ask func() []Answer, load func([]Answer) (*catalog.State, error),
	electionTimeout time.Duration,
) (*Shards, []Answer) {
	var earlier *Shards
	for {
		state, err := load(answers)
		if err != nil {
			return &Shards{Failure: fmt.Errorf("cannot read the catalog, so the state of the shards is unknown: %w", err)}, answers
		}
		view := judgeShards(earlier, state, answers, electionTimeout)
		if earlier != nil || len(view.Problems) == 0 {
			return view, answers
		}
		time.Sleep(electionTimeout)
		earlier, answers = view, ask()
	}
}

// shardJudge evaluates the health of shards. It holds the servers' answers, indexed by group.
type shardJudge struct {
	timeout  time.Duration
	answered map[raft.ServerID]raft.StoreID
	replicas map[raft.GroupID][]shardReplica
	earlier  map[raft.GroupID]shardFinding
	view     *Shards
}

type shardReplica struct {
	answer *Answer
	*client.GroupStatus
}

// shardFinding is the result of one group's health check.
type shardFinding struct {
	leader   raft.ServerID // 0 if the group accepts no writes
	degraded bool
	unknown  bool // only servers that were not asked know the state of a member
	notes    []string
}

// judgeShards computes the status of the shards from the servers' answers and a catalog that was read after them. earlier
// is the previous result, or nil.
func judgeShards(earlier *Shards, state *catalog.State, answers []Answer, electionTimeout time.Duration) *Shards {
	v := &Shards{Paused: state.Paused, Sets: []SetStatus{}, Moves: []ShardMove{}, Problems: []ShardProblem{}, Retired: []raft.GroupID{}}
	v.state, v.Conflicts, v.findings = state, FindConflicts(answers), make(map[raft.GroupID]shardFinding)
	v.Silent = make(map[raft.ServerID]bool)
	before := cmp.Or(earlier, v).state
	j := shardJudge{timeout: electionTimeout, answered: make(map[raft.ServerID]raft.StoreID), replicas: make(map[raft.GroupID][]shardReplica), view: v}
	if earlier != nil {
		j.earlier = earlier.findings
	}
	for i := range answers {
		a := &answers[i]
		v.Silent[a.ID] = a.Err != nil
		if a.Err == nil {
			j.answered[a.ID] = a.Status.Store
		}
		for k := range a.Status.Groups {
			g := &a.Status.Groups[k]
			j.replicas[g.Group] = append(j.replicas[g.Group], shardReplica{a, g})
		}
	}
	var voters []catalog.Store
	for _, s := range state.Servers {
		if s.Voter {
			voters = append(voters, s.Store)
		}
	}
	v.CatalogLeader, _ = j.judge(ShardKey{Group: catalog.Group}, voters)
	j.addBackup("the catalog", catalog.Group)
	leaders := make(map[raft.GroupID]raft.ServerID)
	for _, set := range state.Sets {
		totals := SetStatus{Name: set.Name, Kind: set.Kind, Shards: len(set.Groups), Replicas: set.Replicas}
		for _, id := range set.Groups {
			leaders[id] = j.judgeShard(before.Record(id), state.Record(id), &totals)
		}
		v.Sets = append(v.Sets, totals)
	}
	for _, r := range state.Groups {
		if r.Phase == catalog.Deleted {
			v.Deleting++
		} else if r.Phase == catalog.Retired {
			v.Retired = append(v.Retired, r.ID)
		}
	}
	slices.SortStableFunc(v.Problems, func(a, b ShardProblem) int { return cmp.Compare(min(a.Leader, 1), min(b.Leader, 1)) })
	v.Servers = health.CountShards(state, func(r *catalog.Record) raft.ServerID { return leaders[r.ID] })
	return v
}

// judgeShard adds one shard to the totals, and returns its leader.
func (j *shardJudge) judgeShard(before, r *catalog.Record, totals *SetStatus) raft.ServerID {
	v, key := j.view, ShardKey{r.Set, r.Shard, r.ID}
	if r.Phase != catalog.Recovering && (before == nil || before.Phase != catalog.Active || r.Phase != catalog.Active) {
		totals.Creating++
		return 0
	}
	if v.state.IsMoving(r) {
		totals.Moving++
		v.Moves = append(v.Moves, moveOf(v.state, key, r))
	}
	leader, degraded := raft.ServerID(0), false
	if advice := r.RecoveryAdvice(); advice != "" {
		v.Problems = append(v.Problems, ShardProblem{key, 0, []string{advice}})
	} else {
		// Check only the replicas that stay in the shard. A replica that is being added or removed normally looks unhealthy
		// for a while.
		leader, degraded = j.judge(key, slices.DeleteFunc(slices.Clone(r.Members), func(m catalog.Store) bool {
			return !slices.Contains(before.Members, m) || !slices.Contains(before.Wanted, m.Server) || !slices.Contains(r.Wanted, m.Server)
		}))
		// A member that is leaving still counts for the majority.
		degraded = degraded || slices.ContainsFunc(r.Members, func(m catalog.Store) bool {
			return !slices.Contains(r.Wanted, m.Server) && !health.IsUp(v.state, m)
		})
	}
	unknown := v.findings[r.ID].unknown
	v.counts.Add(r)
	switch {
	case unknown && !degraded:
		totals.Unknown++
		v.counts.Unknown++
	case leader == 0 && !unknown:
		totals.NoLeader++
		v.counts.Stopped++
		v.leaderless = append(v.leaderless, key.String())
	case degraded:
		totals.Degraded++
		v.counts.Degraded++
	}
	j.addBackup("shard "+key.String(), r.ID)
	return leader
}

func (j *shardJudge) addBackup(name string, group raft.GroupID) {
	b := Backup{Of: name, Unseen: len(j.replicas[group]) == 0 && j.view.findings[group].unknown}
	for _, g := range j.replicas[group] {
		if g.LastBackup.After(b.Time) {
			b.Time = g.LastBackup
		}
	}
	j.view.Backups = append(j.view.Backups, b)
}

func moveOf(state *catalog.State, key ShardKey, r *catalog.Record) ShardMove {
	move := ShardMove{ShardKey: key, From: []raft.ServerID{}, To: []raft.ServerID{}}
	for _, m := range r.Members {
		if !state.Knows(m) || !slices.Contains(r.Wanted, m.Server) {
			move.From = append(move.From, m.Server)
		}
	}
	for _, id := range r.Wanted {
		if s := state.Server(id); s != nil && !slices.Contains(r.Members, s.Store) {
			move.To = append(move.To, id)
		}
	}
	return move
}

// judge records a group's problems and returns its leader, or 0 if the group accepts no writes.
func (j *shardJudge) judge(key ShardKey, staying []catalog.Store) (leader raft.ServerID, degraded bool) {
	found := j.examine(key, staying)
	if first, judged := j.earlier[key.Group]; judged && (found.leader == 0 && first.leader != 0 || len(found.notes) > 0 && len(first.notes) == 0) {
		found = first
	}
	j.view.findings[key.Group] = found
	if len(found.notes) > 0 {
		j.view.Problems = append(j.view.Problems, ShardProblem{key, found.leader, found.notes})
	}
	return found.leader, found.degraded
}

// examine returns what the servers' answers show about a group. An unreachable member makes the group degraded, but gets
// no note while there is a leader: the output shows that server once, not for each of thousands of shards.
func (j *shardJudge) examine(key ShardKey, staying []catalog.Store) shardFinding {
	var leader raft.ServerID
	var degraded bool
	var reports []wire.ReplicaReport
	var notes []string
	for _, g := range j.replicas[key.Group] {
		if !g.Removed && g.Born {
			reports = append(reports, replicaReport(g.answer.Status, *g.GroupStatus, j.timeout))
		}
	}
	var verdict health.GroupVerdict
	if len(reports) > 0 {
		verdict = health.Judge(reports).Groups[0]
	}
	if verdict.Level != health.LevelDown {
		leader = verdict.Leader
	}
	// Without any report, a hidden majority may have a leader.
	mayWork, unknown := leader != 0 || len(reports) == 0 && j.hasHiddenMajority(key.Group), false
	for _, m := range staying {
		defect, reported := "does not answer", false
		if at := slices.IndexFunc(verdict.Members, func(o health.Member) bool { return o.ID == m.Server }); at >= 0 {
			defect, reported = verdict.Members[at].Defect, !verdict.Members[at].Unknown
		}
		if !reported && mayWork && j.isHidden(m) {
			unknown = true
			continue
		}
		store, answered := j.answered[m.Server]
		if answered && store == m.ID {
			defect = j.describeReplica(key.Group, m.Server, defect)
		} else if leader != 0 && !slices.ContainsFunc(verdict.Members, func(o health.Member) bool { return o.ID == m.Server && !o.Up }) {
			defect = "" // The leader can reach this server, or the server is no longer a member.
		}
		degraded = degraded || defect != ""
		if defect != "" && (answered || !mayWork) {
			notes = append(notes, fmt.Sprintf("server %d %s", m.Server, defect))
		}
	}
	if !mayWork {
		notes = slices.Insert(notes, 0, "no leader")
	}
	return shardFinding{leader, degraded, unknown || mayWork && leader == 0, notes}
}

// isHidden reports whether a server was not asked, but is up according to the catalog. With TLS, the command cannot ask a
// server that the configuration file lacks.
func (j *shardJudge) isHidden(m catalog.Store) bool {
	_, asked := j.view.Silent[m.Server]
	return !asked && health.IsUp(j.view.state, m)
}

func (j *shardJudge) hasHiddenMajority(group raft.GroupID) bool {
	r := j.view.state.Record(group)
	return r != nil && 2*len(slices.DeleteFunc(slices.Clone(r.Members), j.isHidden)) < len(r.Members)
}

// describeReplica returns what is wrong with the replica of a server that has answered, or "". If it finds no problem
// itself, it returns defect, which comes from the judgement of the whole group.
func (j *shardJudge) describeReplica(group raft.GroupID, server raft.ServerID, defect string) string {
	at := slices.IndexFunc(j.replicas[group], func(g shardReplica) bool { return g.answer.ID == server })
	if at < 0 {
		return "has not opened the group"
	}
	g := j.replicas[group][at]
	problems := slices.Concat(ReplicaHealth(*g.GroupStatus).Problems(), j.view.Conflicts[ReplicaKey{server, group}])
	if len(g.Checks.Differences) > 0 {
		problems = append(problems, "the replicas differ; run `oarlock verify`")
	}
	if len(problems) > 0 {
		return "reports: " + strings.Join(problems, "; ")
	}
	if !g.Born {
		return "has none of the group's data"
	}
	return defect
}

// check returns why the shards do not work, or nil.
func (v *Shards) check() error {
	switch {
	case v == nil:
		return nil
	case v.Failure != nil:
		return v.Failure
	case len(v.leaderless) > 0:
		names := strings.Join(v.leaderless[:min(len(v.leaderless), shardsNamedMax)], ", ")
		if more := len(v.leaderless) - shardsNamedMax; more > 0 {
			names += fmt.Sprintf(" and %d more", more)
		}
		return fmt.Errorf("no server that answers knows a working leader of the shards %s: their writes and linearizable reads are unavailable", names)
	case v.CatalogLeader == 0:
		return errors.New("the catalog has no leader: the shards keep working, but none can be created or moved; start the voters of group 1")
	}
	for _, p := range v.Problems {
		for _, s := range v.Servers {
			if len(v.Conflicts[ReplicaKey{s.ID, p.Group}]) > 0 {
				return fmt.Errorf("the replicas of %s may have diverged into two histories: see the NOTE column for what to do", p.ShardKey)
			}
		}
	}
	return nil
}

const shardsNamedMax = 5
