package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// backupSource describes a server that was asked whether it can make a backup.
type backupSource struct {
	address       string
	server        raft.ServerID
	cluster       raft.ClusterID
	history       string // empty if the server has none, or was removed
	isLeader      bool
	quarantined   bool
	hasCatalog    bool
	unfitReason   string // why the server cannot make a backup; empty if its status shows no problem
	bootstrapping bool   // the cluster is not bootstrapped yet, which may take only a moment
	applied       uint64
	members       []wire.ClientAddress
	err           error
}

// surveyCluster asks every server that the client knows or learns of for its status.
func (c *Client) surveyCluster(ctx context.Context) (found []backupSource) {
	addresses := c.firstAddresses()
	asked := make(map[string]bool)
	for len(addresses) > 0 {
		round := c.surveyAddresses(ctx, addresses, asked)
		found, addresses = append(found, round...), nil
		for _, s := range round {
			for _, m := range s.members {
				addresses = append(addresses, m.Address)
			}
		}
		addresses = slices.DeleteFunc(addresses, func(a string) bool { return asked[a] })
	}
	return found
}

// findServer returns the address at which the server with the given id answers.
func findServer(found []backupSource, id raft.ServerID) (address string, err error) {
	var failures []error
	var answered []backupSource
	for _, s := range found {
		switch {
		case s.server == id && s.err != nil:
			return "", fmt.Errorf("%s: %w", s.address, s.err)
		case s.server == id:
			answered = append(answered, s)
		case s.server == 0:
			failures = append(failures, fmt.Errorf("%s: %w", s.address, s.err))
		}
	}
	switch {
	case len(answered) > 0:
		return answered[0].address, checkSameCluster(answered)
	case len(failures) > 0:
		return "", fmt.Errorf("%w: the server is unreachable: %w", ErrNotSent, errors.Join(failures...))
	}
	return "", wire.Reword(ErrMalformed, "the cluster has no server %d", id)
}

// backupSources returns the servers that can make a backup, most suitable first.
func (c *Client) backupSources(ctx context.Context, wanted raft.ServerID) ([]backupSource, error) {
	found := c.surveyCluster(ctx)
	if wanted == 0 {
		if err := markStrayServers(found); err != nil {
			return nil, err
		}
	}
	var fit []backupSource
	for _, s := range found {
		known := slices.ContainsFunc(fit, func(o backupSource) bool { return o.server == s.server })
		if s.err == nil && s.unfitReason == "" && !known && (wanted == 0 || s.server == wanted) {
			fit = append(fit, s)
		}
	}
	slices.SortStableFunc(fit, func(a, b backupSource) int {
		return cmp.Or(cmp.Compare(a.rank(), b.rank()), cmp.Compare(b.applied, a.applied))
	})
	if len(fit) == 0 {
		return nil, noSourceError(found, wanted)
	}
	return fit, checkSameCluster(fit)
}

// markStrayServers marks the servers as unfit that run another history than the cluster. It fails if it cannot tell
// which history is the cluster's.
func markStrayServers(found []backupSource) error {
	running := slices.DeleteFunc(slices.Clone(found), func(s backupSource) bool { return s.history == "" })
	if err := checkSameCluster(running); err != nil {
		return err
	}
	histories := make(map[raft.ServerID]string)
	for _, s := range running {
		histories[s.server] = s.history
	}
	chosen, err := wire.ChooseHistory(histories)
	for i, s := range found {
		if s.history != "" && s.history != chosen {
			found[i].unfitReason = "runs a different history than most servers"
		}
	}
	return err
}

// rank sorts the leader after the followers, because followers are less busy. A quarantined server comes last: it
// refuses backups and snapshots, but may be the leader that an admin request needs.
func (s backupSource) rank() int {
	switch {
	case s.quarantined:
		return 2
	case s.isLeader:
		return 1
	}
	return 0
}

// checkSameCluster fails if the servers belong to different clusters, because the client cannot tell which one is
// meant.
func checkSameCluster(fit []backupSource) error {
	for _, s := range fit {
		if s.cluster != fit[0].cluster {
			return fmt.Errorf("client: %s belongs to cluster %s, but %s belongs to cluster %s: all addresses must belong to the same cluster",
				fit[0].address, fit[0].cluster, s.address, s.cluster)
		}
	}
	return nil
}

// noSourceError returns an error that explains, for each server, why it cannot make a backup.
func noSourceError(found []backupSource, wanted raft.ServerID) error {
	why := make([]error, 0, len(found))
	for _, s := range found {
		switch {
		case s.err != nil:
			why = append(why, fmt.Errorf("%s: %w", s.address, s.err))
		case s.bootstrapping:
			why = append(why, fmt.Errorf("%w: server %d at %s %s", ErrNoLeader, s.server, s.address, s.unfitReason))
		case s.unfitReason != "":
			why = append(why, fmt.Errorf("server %d at %s %s", s.server, s.address, s.unfitReason))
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

// surveyAddresses concurrently requests the status from each address that is not in asked, and adds it to asked.
func (c *Client) surveyAddresses(ctx context.Context, addresses []string, asked map[string]bool) []backupSource {
	var all []backupSource
	for _, address := range addresses {
		if !asked[address] {
			asked[address] = true
			all = append(all, backupSource{address: address})
		}
	}
	var running sync.WaitGroup
	for i := range all {
		running.Go(func() { all[i].err = c.surveyServer(ctx, &all[i]) })
	}
	running.Wait()
	return all
}

func (c *Client) surveyServer(ctx context.Context, s *backupSource) error {
	if err := c.silent[s.address]; err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.dialTimeout())
	defer cancel()
	server := stream{client: c, address: s.address}
	defer server.close()
	var status wire.ClientStatus
	err := server.callAndDecode(ctx, wire.ClientRequest{Method: wire.MethodStatus, Group: c.group()}, &status)
	s.server, s.cluster, s.members = raft.ServerID(server.hello.Server), server.cluster, server.hello.Members
	if err != nil {
		return err
	}
	for _, g := range status.Groups {
		s.isLeader, s.applied = raft.ServerID(g.Leader) == s.server, g.Applied
		if !g.Removed {
			s.history = g.History
		}
		s.quarantined, s.hasCatalog = g.Checks != nil && g.Checks.Quarantined, showsCatalog(g)
		switch {
		case g.Fenced != "":
			s.unfitReason = "has stopped: " + g.Fenced
		case !g.Born:
			s.unfitReason, s.bootstrapping = "is waiting for the other initial members", true
		case g.Removed:
			s.unfitReason = "was removed from the cluster"
		case g.LostData:
			s.unfitReason = "has lost data that it had acknowledged"
		case g.NoSnapshot != "":
			s.unfitReason = "has no state yet: " + g.NoSnapshot
		}
	}
	return nil
}

// showsCatalog reports whether a replica of the default group knows that the cluster has a catalog of shards.
func showsCatalog(g wire.ClientGroup) bool { return g.Upgrade != nil && g.Upgrade.Catalog }

// workingServers returns the servers that respond and have a usable state, followers first.
func (c *Client) workingServers(ctx context.Context) ([]backupSource, error) {
	servers, err := c.backupSources(ctx, 0)
	if why := errors.Unwrap(err); why != nil {
		err = fmt.Errorf("no server is available: %w", why)
	}
	return servers, err
}

// findLeader returns the address of a server that reports itself as the leader.
func (c *Client) findLeader(ctx context.Context) (address string, err error) {
	servers, err := c.workingServers(ctx)
	if err != nil {
		return "", err
	}
	for _, s := range servers {
		if s.isLeader {
			return s.address, nil
		}
	}
	return "", ErrNoLeader
}
