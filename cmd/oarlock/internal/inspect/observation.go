package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Observation is the state of the whole cluster.
type Observation struct {
	Listed    []Answer // answers of the configured servers, excluding the catalog and the shards
	All       []Answer // Listed, plus the answers of any unlisted members that were asked
	Conflicts map[ReplicaKey][]string

	Shards       *Shards  // the status of the shards; nil if the cluster has no catalog
	ShardAnswers []Answer // answers of all members, including the catalog and the shards
}

// Observe asks the configured servers for the status of one group, or of all groups if group is 0. If unlisted is true or
// the cluster may have shards, it also asks the members that the configuration file does not list.
func (c Cluster) Observe(group raft.GroupID, timeout time.Duration, unlisted bool) Observation {
	o := c.observeOnce(group, timeout)
	if len(o.Conflicts) > 0 {
		// Look again later, because a deposed leader may need an election timeout to notice and step down.
		time.Sleep(c.ElectionTimeout(o.Listed...))
		o = c.observeOnce(group, timeout)
	}
	if o.All == nil && unlisted {
		o.All = sortAnswers(slices.Concat(o.Listed, c.askUnlistedMembers(o.Listed, group, timeout)))
	} else if o.All == nil {
		o.All = o.Listed
	}
	return o
}

// AskCaughtUp asks all members for the status of one group, or of all groups if group is 0. For up to timeout, it asks again
// until they have executed every entry that was committed at their first answers.
func (c Cluster) AskCaughtUp(group raft.GroupID, timeout time.Duration) []Answer {
	ask := func() []Answer {
		listed := creditAnswers(c.askAllMembers(group, timeout))
		return sortAnswers(slices.Concat(listed, c.askUnlistedMembers(withoutShards(listed), group, timeout)))
	}
	answers, committed := ask(), make(map[raft.GroupID]raft.Index)
	for _, a := range answers {
		for _, g := range a.Status.Groups {
			committed[g.Group] = max(committed[g.Group], g.Commit)
		}
	}
	lags := func(a Answer) bool {
		return slices.ContainsFunc(a.Status.Groups, func(g client.GroupStatus) bool { return !g.Witness && g.Applied < committed[g.Group] })
	}
	const pause = 50 * time.Millisecond
	for end := time.Now().Add(timeout); slices.ContainsFunc(answers, lags) && time.Now().Before(end); answers = ask() {
		time.Sleep(pause)
	}
	return answers
}

func (c Cluster) observeOnce(group raft.GroupID, timeout time.Duration) (o Observation) {
	o.Listed = creditAnswers(c.askAllMembers(group, timeout))
	if group == 0 && showsCatalog(o.Listed, true) {
		withUnlisted := func() []Answer {
			return sortAnswers(slices.Concat(o.Listed, c.askUnlistedMembers(withoutShards(o.Listed), group, timeout)))
		}
		load := func(answers []Answer) (*catalog.State, error) {
			return c.loadNewestCatalog(answers, 10*timeout)
		}
		o.ShardAnswers = withUnlisted()
		if showsCatalog(o.Listed, false) {
			o.Shards, o.ShardAnswers = observeShards(o.ShardAnswers, func() []Answer {
				o.Listed = creditAnswers(c.askAllMembers(group, timeout))
				return withUnlisted()
			}, load, c.ElectionTimeout(o.ShardAnswers...))
		}
		o.Listed, o.All = withoutShards(o.Listed), withoutShards(o.ShardAnswers)
	}
	o.Conflicts = FindConflicts(o.Listed)
	return o
}

// Failure returns the most serious problem in o that keeps the cluster from working, or nil. It assumes that some server
// has answered. group is the value that was passed to Observe.
func (c Cluster) Failure(o Observation, group raft.GroupID) error {
	groups, leaderless := LeaderlessGroups(o.Listed)
	onlyDefault := slices.Equal(groups, []raft.GroupID{raft.DefaultGroup}) && o.Shards == nil
	switch stateless := StatelessGroups(o.All); {
	case onlyWitnesses(o.All) != nil:
		return fmt.Errorf("only witnesses of %s answer, and they serve nothing: start a server that runs the application", c.Config.Path())
	case slices.ContainsFunc(o.All, isLeadingWitness):
		return fmt.Errorf("the witness of %s leads until another server has its log: writes and linearizable reads are unavailable", c.Config.Path())
	case len(groups) == 0:
		return fmt.Errorf("no server of %s that answers has group %d", c.Config.Path(), cmp.Or(group, raft.DefaultGroup))
	case len(stateless) > 0:
		return fmt.Errorf("no server of %s that answers has the state of groups %v, so they serve nothing: start a voter that "+
			"has it, put a state machine's storage back, or restore a backup with %s", c.Config.Path(), stateless, restoreAdvice(o.All))
	case len(leaderless) > 0 && onlyDefault:
		return fmt.Errorf("no server of %s knows a leader: writes and linearizable reads are unavailable%s", c.Config.Path(), noLeaderAdvice(o.Listed))
	case len(leaderless) > 0:
		return fmt.Errorf("no server of %s knows a leader of groups %s: their writes and linearizable reads are unavailable%s",
			c.Config.Path(), wire.NameGroups(leaderless), noLeaderAdvice(o.Listed))
	case len(o.Conflicts) > 0:
		return fmt.Errorf("the servers of %s may have diverged into two histories: see the NOTE column for what to do", c.Config.Path())
	}
	return o.Shards.check()
}

// showsCatalog reports whether the cluster has a catalog. If starting is true, a catalog that is still being created counts too.
func showsCatalog(answers []Answer, starting bool) bool {
	return slices.ContainsFunc(answers, func(a Answer) bool {
		first, _ := a.Group(raft.DefaultGroup)
		// Also look at the catalog's own group, because a default group that is restoring or has stopped may not report
		// Upgrade.Catalog.
		if own, _ := a.Group(catalog.Group); slices.Contains(own.Applications, catalog.Application) {
			return starting || first.Upgrade.Catalog || a.Status.Groups[len(a.Status.Groups)-1].Group > catalog.Group
		}
		return first.Upgrade.Catalog || starting && first.Upgrade.CatalogStarting
	})
}

// withoutShards returns the answers without the catalog and the shards.
func withoutShards(answers []Answer) []Answer {
	answers = slices.Clone(answers)
	for i := range answers {
		s := &answers[i].Status
		if at := slices.IndexFunc(s.Groups, func(g client.GroupStatus) bool { return g.Group >= catalog.Group }); at >= 0 {
			s.Groups = s.Groups[:at:at]
		}
		s.UnopenedGroups = slices.DeleteFunc(slices.Clone(s.UnopenedGroups), func(id raft.GroupID) bool { return id >= catalog.Group })
	}
	return answers
}

// ShardSets returns the sets in the newest copy of the catalog, or nil if no server delivers one promptly.
func (c Cluster) ShardSets() []backup.ShardSet {
	if answers := c.askAllMembers(catalog.Group, StatusTimeout); showsCatalog(answers, true) {
		if state, err := c.loadNewestCatalog(answers, StatusTimeout); err == nil {
			return state.BackupSets()
		}
	}
	return nil
}

// loadNewestCatalog reads the newest copy of the catalog that a server has. That needs no leader.
func (c Cluster) loadNewestCatalog(answers []Answer, timeout time.Duration) (*catalog.State, error) {
	applied := func(a Answer) raft.Index { g, _ := a.Group(catalog.Group); return g.Applied }
	failure := errors.New("no server that answers has a copy")
	for _, a := range slices.SortedStableFunc(slices.Values(answers), func(a, b Answer) int { return cmp.Compare(applied(b), applied(a)) }) {
		if g, open := a.Group(catalog.Group); !open || g.Fenced != "" || g.Applied == 0 {
			continue
		}
		cl, err := client.New(client.Options{
			Dial: c.Dialer.Dial, Cluster: c.Dialer.Cluster, ResponseBytesMax: c.Dialer.ResponseBytesMax,
			Servers: []string{a.Address}, Group: catalog.Group, Sessionless: true,
		})
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(context.Background(), timeout+a.distanceAllowance())
		state, err := catalog.Load(ctx, cl, client.Consistency{Level: raft.Stale})
		cancel()
		if err = errors.Join(err, cl.Close()); err == nil {
			return state, nil
		}
		failure = fmt.Errorf("server %d: %w", a.ID, err)
	}
	return nil, failure
}
