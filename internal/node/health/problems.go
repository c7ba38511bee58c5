// Package health defines what counts as a problem of a server, when a server is ready, and how a cluster is judged. The
// node, the monitoring port and the oarlock command all use these definitions, so that they give the same answers.
package health

import (
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Replica holds the facts that decide whether a replica is healthy and ready. A caller fills it in from the status of a
// server in the same process (ReplicaOf), or from the status that a remote server has sent.
type Replica struct {
	Leader       raft.ServerID // 0 if no leader is known
	Applied      raft.Index
	Bootstrapped bool
	Missing      []raft.ServerID // initial members that the bootstrap waits for
	Removed      bool
	LostData     bool
	StorageHung  bool
	Failure      string // why the replica has stopped; empty if it runs
	Refusal      string // why a peer rejects this server's messages, with advice; normally empty
	NoSnapshot   string // why the state machine cannot be restored from local storage; normally empty
}

// ReplicaOf returns the facts about a replica in this process. A replica that was closed has not failed.
func ReplicaOf(g server.GroupStatus) Replica {
	r := Replica{
		Leader: g.Leader, Applied: g.Applied, Bootstrapped: g.Born, Missing: g.BirthMissing, Removed: g.Removed,
		LostData: g.LostData, StorageHung: g.StorageHung, Refusal: g.Refusal,
	}
	if isFailure(g.Fenced) {
		r.Failure = g.Fenced.Error()
	}
	if g.NoSnapshot != nil {
		r.NoSnapshot = g.NoSnapshot.Error()
	}
	return r
}

func isFailure(err error) bool { return err != nil && !errors.Is(err, server.ErrClosed) }

// Problems returns the replica's problems that need an operator.
func (r Replica) Problems() (problems []string) {
	if r.Failure != "" {
		problems = append(problems, "stopped: "+r.Failure)
	}
	switch {
	case r.Refusal != "": // The refusal already describes lost data, if that is its cause.
		problems = append(problems, r.Refusal)
	case r.LostData:
		problems = append(problems, "this store has lost data; stop the server, move its data directory away, run "+
			"`oarlock join`, start the server, and run `oarlock member replace`")
	}
	if r.NoSnapshot != "" {
		problems = append(problems, "waits for the leader's snapshot: "+r.NoSnapshot)
	}
	if r.StorageHung {
		problems = append(problems, "its disk does not respond: no write has completed for an election timeout; check the disk")
	}
	return problems
}

// Waiting describes what the replica waits for before it can follow a leader, or returns "" if it waits for nothing.
// Every replica passes through these states, so they are not problems.
func (r Replica) Waiting() string {
	switch {
	case !r.Bootstrapped && len(r.Missing) == 0:
		return "not a member yet: run `oarlock member add` if its id is new, or `oarlock member replace` " +
			"if the server has lost its disk"
	case !r.Bootstrapped:
		return fmt.Sprintf("not bootstrapped yet: start servers %v, and check that all servers reach each other", r.Missing)
	case r.Leader == 0 && r.Failure == "" && !r.Removed:
		return "knows no leader"
	}
	return ""
}

// Problems returns every problem of a server and of its groups that needs an operator. The result is empty, but not nil,
// if the server is healthy. Normal, transient states, such as an election or a shutdown, are not listed.
func Problems(st server.Status) []string {
	problems := []string{}
	var shards []server.GroupStatus
	st.Groups, shards = splitShards(st.Groups)
	for _, g := range st.Groups {
		for _, problem := range ReplicaOf(g).Problems() {
			if len(st.Groups) > 1 || g.Group != raft.DefaultGroup {
				problem = fmt.Sprintf("group %d: %s", g.Group, problem)
			}
			problems = append(problems, problem)
		}
	}
	// The store can fail while no group is open, or before the replicas have noticed the failure.
	if isFailure(st.Err) && !slices.ContainsFunc(st.Groups, func(g server.GroupStatus) bool { return isFailure(g.Fenced) }) {
		problems = append(problems, "stopped: "+st.Err.Error())
	}
	for _, problem := range st.Troubles {
		if st.Kinds.Of(problem) != wire.KindStopping {
			problems = append(problems, problem)
		}
	}
	return append(problems, shardProblems(shards)...)
}
