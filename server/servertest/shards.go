package servertest

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/shardhost"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

const (
	// shardsCloseTimeout matches the default of server.Options.CloseTimeout.
	shardsCloseTimeout = 10 * time.Second
	shardEventsMax     = 1024
)

// kinds returns the shard kinds for the server's next start.
func (m *member) kinds() (map[string]statemachine.Kind, error) {
	if m.cluster.options.Kinds == nil {
		return nil, nil
	}
	kinds := m.cluster.options.Kinds(m.id)
	return kinds, shardhost.CheckKinds(kinds)
}

// startShards starts the host that runs the catalog and the shards on a server. It returns nil if the cluster has no
// Options.Kinds.
func (m *member) startShards(s *server.Server, o server.Options, kinds map[string]statemachine.Kind) *shardhost.Host {
	c := m.cluster
	if c.options.Kinds == nil {
		return nil
	}
	events := s.Events(shardEventsMax)
	m.serving.Go(func() { m.watchShards(s, events) })
	return shardhost.Start(shardhost.Options{
		Server: s, Kinds: kinds, Zone: o.Profile.Tags[shardhost.ZoneTag], Group: o.Group, Logger: cmp.Or(o.Logger, slog.New(slog.DiscardHandler)),
		ReplaceAfter: o.ReplaceAfter, FollowVoters: o.ShardsFollowVoters,
		Connect: func() (*client.Client, error) {
			return client.New(client.Options{Servers: c.Addresses(), Dial: c.network.DialAddress, Sessionless: true})
		},
	})
}

// watchShards reports each replica of a shard that stops after a failure. The server keeps running without it.
func (m *member) watchShards(s *server.Server, events *server.Subscription) {
	reported := make(map[raft.GroupID]bool)
	report := func(id raft.GroupID, err error) {
		if id < catalog.Group || reported[id] || !isFailure(err) {
			return
		}
		reported[id] = true
		c := m.cluster
		if c.recordFailure(&stoppedError{server: m.id, err: fmt.Errorf("group %d: %w", id, err)}) {
			c.closeClients()
		}
	}
	for e := range events.Events() {
		switch e.Kind {
		case server.EventFenced:
			report(e.Group, e.Err)
		case server.EventDroppedEvents:
			for _, g := range s.Status().Groups {
				report(g.Group, g.Fenced)
			}
		default:
		}
	}
}

// stoppedShard returns the failure of the server's first shard that has stopped, or nil.
func (m *member) stoppedShard(s *server.Server) error {
	if m.cluster.options.Kinds == nil {
		return nil
	}
	for _, g := range s.StatusFrom(catalog.Group, math.MaxInt).Groups {
		if isFailure(g.Fenced) {
			return &stoppedError{server: m.id, err: fmt.Errorf("group %d: %w", g.Group, g.Fenced)}
		}
	}
	return nil
}

// isFailure reports whether err is a real failure of a replica, and not the result of the test stopping or crashing its server.
func isFailure(err error) bool {
	return err != nil && !errors.Is(err, server.ErrClosed) && !errors.Is(err, errPowerLoss)
}

// describeShards returns an error that describes the first unfinished work on the cluster's shards, or nil if they have settled.
func (c *Cluster) describeShards(leader raft.ServerID) error {
	s := c.Server(leader)
	if s == nil {
		return errNoLeader
	}
	first, _ := s.GroupStatus(raft.DefaultGroup)
	if !first.Upgrade.Catalog && !first.Upgrade.CatalogStarting {
		return nil
	}
	state, err := c.settledCatalog(&first)
	if err != nil {
		return err
	}
	for _, r := range state.Groups {
		if err := c.describeShard(state, r); err != nil {
			return fmt.Errorf("shard %d of %q: %w", r.Shard, r.Set, err)
		}
	}
	if changes := placement.Plan(state, placement.MovesMax); len(changes) > 0 {
		return fmt.Errorf("servertest: group %d is about to move", changes[0].Group)
	}
	return nil
}

// settledCatalog returns the catalog if all running members have the same copy, and it correctly records which servers
// are running. Otherwise it returns an error.
func (c *Cluster) settledCatalog(first *server.GroupStatus) (*catalog.State, error) {
	m, err := c.member(c.leaderOf(catalog.Group))
	if err != nil {
		return nil, fmt.Errorf("the catalog: %w", errNoLeader)
	}
	if err := c.describeDivergence(catalog.Group, m.id); err != nil {
		return nil, fmt.Errorf("the catalog: %w", err)
	}
	m.mu.Lock()
	host := m.shards
	m.mu.Unlock()
	listsServers := host != nil && host.Catalog() != nil && len(host.Catalog().Servers) > 0
	if !listsServers || host.Catalog().ServersIndex != first.MembershipIndex {
		return nil, errors.New("servertest: the catalog does not have the current members")
	}
	state := host.Catalog()
	for _, s := range state.Servers {
		runs := c.Server(s.Store.Server) != nil
		recordedAsRunning := !s.Down
		awaitsRegistration := runs && !s.Registered
		if recordedAsRunning != runs || awaitsRegistration {
			return nil, fmt.Errorf("servertest: the catalog has not noticed that server %d has started or stopped", s.Store.Server)
		}
	}
	return state, nil
}

func (c *Cluster) describeShard(state *catalog.State, r *catalog.Record) error {
	erasing := slices.ContainsFunc(r.Holders, func(s catalog.Store) bool { return r.IsLeaver(s) && c.Server(s.Server) != nil })
	switch leader := c.leaderOf(r.ID); {
	case erasing:
		return errors.New("servertest: a server has yet to erase it")
	case r.Phase == catalog.Deleted:
		return nil
	case r.Phase == catalog.Creating || state.IsMoving(r):
		return errors.New("servertest: it is being created or moved")
	case leader != 0 && leader != r.Leader && c.Server(r.Leader) != nil:
		return fmt.Errorf("servertest: server %d is about to become its leader", r.Leader)
	default:
		return c.describeDivergence(r.ID, leader)
	}
}

// leaderOf returns the server that leads a group in the highest term, or 0. It does not wake the group.
func (c *Cluster) leaderOf(group raft.GroupID) (leader raft.ServerID) {
	var term raft.Term
	for _, m := range c.allMembers() {
		if s := m.runningServer(); s != nil {
			if st, ok := s.GroupStatus(group); ok && st.Role == raft.RoleLeader && st.Term > term {
				leader, term = m.id, st.Term
			}
		}
	}
	return leader
}
