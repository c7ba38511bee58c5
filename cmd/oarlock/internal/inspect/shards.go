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
	verdict    health.ShardVerdict
	leaderless []string // the names of the shards that have no leader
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

// shardReplicas holds the servers' answers, indexed by group.
type shardReplicas map[raft.GroupID][]shardReplica

type shardReplica struct {
	answer *Answer
	*client.GroupStatus
}

// judgeShards computes the status of the shards from the servers' answers and a catalog that was read after them. earlier
// is the previous result, or nil.
func judgeShards(earlier *Shards, state *catalog.State, answers []Answer, electionTimeout time.Duration) *Shards {
	v := &Shards{Paused: state.Paused, Sets: []SetStatus{}, Moves: []ShardMove{}, Problems: []ShardProblem{}, Retired: []raft.GroupID{}}
	v.state, v.Conflicts = state, FindConflicts(answers)
	e, replicas := v.gatherEvidence(answers, electionTimeout)
	var before *health.ShardVerdict
	if earlier != nil {
		before = &earlier.verdict
	}
	v.Silent, v.verdict = e.Silent, *health.JudgeShards(e, before)
	v.CatalogLeader = v.verdict.Findings[catalog.Group].Leader
	v.addGroup("the catalog", ShardKey{Group: catalog.Group}, replicas)
	for _, set := range state.Sets {
		totals := SetStatus{Name: set.Name, Kind: set.Kind, Shards: len(set.Groups), Replicas: set.Replicas}
		for _, id := range set.Groups {
			v.addShard(state.Record(id), &totals, replicas)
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
	v.Servers = health.CountShards(state, func(r *catalog.Record) raft.ServerID { return v.verdict.Findings[r.ID].Leader })
	return v
}

func (v *Shards) gatherEvidence(answers []Answer, electionTimeout time.Duration) (health.ShardEvidence, shardReplicas) {
	replicas := make(shardReplicas)
	e := health.ShardEvidence{
		Catalog: v.state, Groups: Judge(withoutShards(answers), nil, electionTimeout), Silent: make(map[raft.ServerID]bool),
		Describe: func(group raft.GroupID, server raft.ServerID) string {
			return v.describeReplica(replicas[group], server)
		},
	}
	e.Answered = make(map[raft.ServerID]raft.StoreID)
	for i := range answers {
		a := &answers[i]
		e.Silent[a.ID] = a.Err != nil
		if a.Err == nil {
			e.Answered[a.ID] = a.Status.Store
		}
		for k := range a.Status.Groups {
			g := &a.Status.Groups[k]
			replicas[g.Group] = append(replicas[g.Group], shardReplica{a, g})
			if !g.Removed && g.Born {
				e.Reports = append(e.Reports, replicaReport(a.Status, *g, electionTimeout))
			}
		}
	}
	return e, replicas
}

func (v *Shards) addShard(r *catalog.Record, totals *SetStatus, replicas shardReplicas) {
	key := ShardKey{r.Set, r.Shard, r.ID}
	f, isCreated := v.verdict.Findings[r.ID]
	if !isCreated {
		totals.Creating++
		return
	}
	if v.state.IsMoving(r) {
		totals.Moving++
		v.Moves = append(v.Moves, moveOf(v.state, key, r))
	}
	switch {
	case f.Leaderless:
		totals.NoLeader++
		v.leaderless = append(v.leaderless, key.String())
	case f.Degraded:
		totals.Degraded++
	case f.Hidden:
		totals.Unknown++
	}
	v.addGroup("shard "+key.String(), key, replicas)
}

// addGroup lists the problems and the backup of a shard or of the catalog.
func (v *Shards) addGroup(name string, key ShardKey, replicas shardReplicas) {
	f := v.verdict.Findings[key.Group]
	if len(f.Notes) > 0 {
		v.Problems = append(v.Problems, ShardProblem{key, f.Leader, f.Notes})
	}
	b := Backup{Of: name, Unseen: len(replicas[key.Group]) == 0 && f.Hidden}
	for _, g := range replicas[key.Group] {
		if g.LastBackup.After(b.Time) {
			b.Time = g.LastBackup
		}
	}
	v.Backups = append(v.Backups, b)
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

// describeReplica returns what a server's status says about the problems of its replica, or "".
func (v *Shards) describeReplica(replicas []shardReplica, server raft.ServerID) string {
	at := slices.IndexFunc(replicas, func(g shardReplica) bool { return g.answer.ID == server })
	if at < 0 {
		return ""
	}
	g := replicas[at]
	problems := slices.Concat(ReplicaHealth(*g.GroupStatus).Problems(), v.Conflicts[ReplicaKey{server, g.Group}])
	if len(g.Checks.Differences) > 0 {
		problems = append(problems, "the replicas differ; run `oarlock verify`")
	}
	if len(problems) > 0 {
		return "reports: " + strings.Join(problems, "; ")
	}
	if !g.Born {
		return "has none of the group's data"
	}
	return ""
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
