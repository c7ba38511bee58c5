package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/fitness"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Group finds the servers of one group.
type Group struct {
	Dialer
	ID raft.GroupID
	// Addresses returns the servers at which each survey begins.
	Addresses func() []string
	// Fallback returns further servers, such as former members. A survey asks them only if it has found no leader, because
	// each one that is gone can cost a timeout.
	Fallback func() []string
	// OnLeader is called with the leader's answer after each survey that has found one.
	OnLeader func(*Answer)
	// Skip maps addresses that are known not to answer to their errors. See Survey.Skip.
	Skip map[string]error
}

// Leader returns a stream whose connections go to the group's current leader.
func (g Group) Leader() *Stream { return &Stream{Dialer: g.Dialer, leaderOf: &g} }

// Survey asks every server that it knows or learns of for the status of the group.
func (g Group) Survey(ctx context.Context) []Answer {
	var found []Answer
	for _, addresses := range []func() []string{g.Addresses, g.Fallback} {
		s := Survey{
			Question:  Question{Dialer: g.Dialer, Group: g.ID, NeedsGroup: true, Timeout: g.Timeout()},
			Addresses: addresses(), Skip: g.Skip, Discover: EveryMember, earlier: found,
		}
		for _, a := range s.All(ctx) {
			if !slices.ContainsFunc(found, a.IsCopyOf) { // A copy names the address of its original, which is asked later.
				found = append(found, a)
			}
		}
		if at := slices.IndexFunc(found, func(a Answer) bool { return a.IsLeader() }); at >= 0 {
			g.OnLeader(&found[at])
			break
		}
	}
	return found
}

// FindServer returns the address at which the server with the given id answers.
func FindServer(found []Answer, id raft.ServerID) (address string, err error) {
	var failures []error
	var answered []Answer
	for _, s := range found {
		switch {
		case s.Server == id && s.Err != nil:
			return "", fmt.Errorf("%s: %w", s.Address, s.Err)
		case s.Server == id:
			answered = append(answered, s)
		case s.Server == 0:
			failures = append(failures, fmt.Errorf("%s: %w", s.Address, s.Err))
		}
	}
	switch {
	case len(answered) > 0:
		return answered[0].Address, checkSameCluster(answered)
	case len(failures) > 0:
		return "", fmt.Errorf("%w: the server is unreachable: %w", wire.ErrNotSent, errors.Join(failures...))
	}
	return "", wire.Reword(wire.ErrMalformed, "the cluster has no server %d", id)
}

// Sources returns the servers that can make a backup, most suitable first.
func (g Group) Sources(ctx context.Context, wanted raft.ServerID) ([]Answer, error) {
	found := g.Survey(ctx)
	if wanted == 0 {
		if err := markStrays(found); err != nil {
			return nil, err
		}
	}
	var fit []Answer
	for _, s := range found {
		known := slices.ContainsFunc(fit, func(o Answer) bool { return o.Server == s.Server })
		if s.Err == nil && s.unfitReason() == "" && !known && (wanted == 0 || s.Server == wanted) {
			fit = append(fit, s)
		}
	}
	slices.SortStableFunc(fit, func(a, b Answer) int {
		return cmp.Or(cmp.Compare(a.Judge().Source, b.Judge().Source), cmp.Compare(a.rank(), b.rank()),
			cmp.Compare(b.Replica().Applied, a.Replica().Applied))
	})
	if len(fit) == 0 {
		return nil, noSourceError(found, wanted)
	}
	return fit, checkSameCluster(fit)
}

// markStrays sets Answer.stray for the servers that were bootstrapped separately from the cluster, and so report a
// different history. It fails if it cannot tell which history is the cluster's.
func markStrays(found []Answer) error {
	running := slices.DeleteFunc(slices.Clone(found), func(s Answer) bool { return s.history() == "" })
	if err := checkSameCluster(running); err != nil {
		return err
	}
	histories := make(map[raft.ServerID]string)
	for _, s := range running {
		histories[s.Server] = s.history()
	}
	chosen, err := wire.ChooseHistory(histories)
	for i, s := range found {
		if s.history() != "" && s.history() != chosen {
			found[i].stray = true
		}
	}
	return err
}

// Judge judges the replica that the answer describes.
func (a *Answer) Judge() fitness.Judgement { return Judge(a.Server, a.Replica()) }

// rank orders servers whose states are equally suitable. Followers come first, because they are less busy. Among suspect
// states the leader's comes first, because the clients got their results from it.
func (a *Answer) rank() int {
	if a.IsLeader() == (a.Judge().Source == fitness.Suspect) {
		return 0
	}
	return 1
}

// checkSameCluster fails if the servers belong to different clusters, because the client cannot tell which one is
// meant.
func checkSameCluster(fit []Answer) error {
	for _, s := range fit {
		if s.Cluster != fit[0].Cluster {
			return fmt.Errorf("client: %s belongs to cluster %s, but %s belongs to cluster %s: all addresses must belong to the same cluster",
				fit[0].Address, fit[0].Cluster, s.Address, s.Cluster)
		}
	}
	return nil
}

// noSourceError returns an error that explains, for each server, why it cannot make a backup.
func noSourceError(found []Answer, wanted raft.ServerID) error {
	why := make([]error, 0, len(found))
	for _, s := range found {
		switch {
		case s.Err != nil:
			why = append(why, fmt.Errorf("%s: %w", s.Address, s.Err))
		case !s.Replica().Born && s.Replica().Fenced == "": // Return ErrNoLeader, so that the caller waits for the bootstrap.
			why = append(why, fmt.Errorf("%w: server %d at %s %s", wire.ErrNoLeader, s.Server, s.Address, s.unfitReason()))
		case s.unfitReason() != "":
			why = append(why, fmt.Errorf("server %d at %s %s", s.Server, s.Address, s.unfitReason()))
		}
	}
	if wanted != 0 && len(why) == 0 {
		return fmt.Errorf("client: the cluster has no server %d; choose one of its members", wanted)
	}
	if wanted != 0 {
		return fmt.Errorf("client: server %d cannot be reached for a backup: %w", wanted, errors.Join(why...))
	}
	return fmt.Errorf("client: no server can make a backup: %w", errors.Join(why...))
}

// unfitReason returns why a server that has answered has no usable state of the group, or "".
func (a *Answer) unfitReason() string {
	switch g, j := a.Replica(), a.Judge(); {
	case a.stray:
		return "runs a different history than most servers"
	case j.Source != fitness.Unfit:
		return ""
	case g.Fenced != "" || g.NoSnapshot != "":
		return j.SourceReason + ": " + cmp.Or(g.Fenced, g.NoSnapshot)
	default:
		return j.SourceReason
	}
}

// history returns the server's GroupStatus.History, which identifies its bootstrap record. It returns "" if the server
// has no history or was removed.
func (a *Answer) history() string {
	if g := a.Replica(); !g.Removed {
		return g.History
	}
	return ""
}

// ClusterOf returns the cluster of the servers that have answered. It fails unless there is exactly one.
func ClusterOf(found []Answer) (raft.ClusterID, error) {
	answered := slices.DeleteFunc(slices.Clone(found), func(a Answer) bool { return a.Server == 0 })
	if len(answered) == 0 {
		return raft.ClusterID{}, noSourceError(found, 0)
	}
	return answered[0].Cluster, checkSameCluster(answered)
}

// WorkingServers returns the servers that respond and have a usable state, followers first.
func (g Group) WorkingServers(ctx context.Context) ([]Answer, error) {
	servers, err := g.Sources(ctx, 0)
	if why := errors.Unwrap(err); why != nil {
		err = fmt.Errorf("no server is available: %w", why)
	}
	return servers, err
}

// findLeader returns the address of a server that reports itself as the leader.
func (g Group) findLeader(ctx context.Context) (address string, err error) {
	servers, err := g.WorkingServers(ctx)
	if err != nil {
		return "", err
	}
	for _, s := range servers {
		if s.IsLeader() {
			return s.Address, nil
		}
	}
	return "", wire.ErrNoLeader
}
