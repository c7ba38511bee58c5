package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

var (
	// ErrNoShards means that the cluster has no shard set with that name, or that the set was deleted.
	ErrNoShards = catalog.ErrNoSet
	// ErrShardsExist means that a set with that name has another kind, count or number of replicas.
	ErrShardsExist = catalog.ErrSetExists
	// ErrPlacement means that the servers cannot hold the shards as requested; the text says why. Nothing was changed.
	ErrPlacement = catalog.ErrPlacement
)

// ShardOptions describe a new shard set. None of them can be changed later.
type ShardOptions struct {
	// Kind names the state machine. The servers must have registered it.
	Kind string
	// Count is the number of shards, at most 16,384. Choose at least ten for each server that you may ever have.
	// Default: 256.
	Count int
	// Replicas is the number of servers that hold each shard: 3 or 5. A smaller cluster holds each shard on all its
	// servers. Default: 3.
	Replicas int
}

// ShardOf returns the shard that has a key, in a set of count shards: (XXH64(key, seed 0) * count) >> 64.
func ShardOf(key []byte, count int) int { return catalog.ShardOf(key, count) }

// Shards routes keys to the shards of one set. It is safe for concurrent use, and works until its Client is closed.
type Shards struct {
	client *Client
	name   string
	routes *catalog.Map
}

// Name returns the name of the set.
func (s *Shards) Name() string { return s.name }

// Options returns the kind, the count and the number of replicas of the set.
func (s *Shards) Options() ShardOptions {
	return ShardOptions{Kind: s.routes.Kind, Count: s.routes.Count, Replicas: s.routes.Replicas}
}

// Count returns the number of shards.
func (s *Shards) Count() int { return s.routes.Count }

// For returns the client of the shard that has a key. Do not close it.
func (s *Shards) For(key string) *Client { return s.Shard(ShardOf([]byte(key), s.Count())) }

// Shard returns the client of a shard, whose number must be from 0 to Count - 1. Do not close it.
func (s *Shards) Shard(number int) *Client { return s.client.Group(s.routes.Shards[number].Group) }

// All returns the number and the client of each shard, in order.
func (s *Shards) All() iter.Seq2[int, *Client] {
	return func(yield func(int, *Client) bool) {
		for number := range s.Count() {
			if !yield(number, s.Shard(number)) {
				return
			}
		}
	}
}

// catalogPause is the time between two questions about something that the cluster is still setting up.
const catalogPause = 25 * time.Millisecond

// CreateShards creates a shard set, and returns when all its shards work. It is safe to repeat, also at every start and
// from several programs. It needs the right to administer. The first set needs every voter of the cluster to be running.
func (c *Client) CreateShards(ctx context.Context, name string, o ShardOptions) (*Shards, error) {
	create := catalog.Create{Name: name, Kind: o.Kind, Count: cmp.Or(o.Count, catalog.CountDefault), Replicas: cmp.Or(o.Replicas, catalog.ReplicasDefault)}
	err := create.Validate()
	if err == nil {
		err = c.startCatalog(ctx)
	}
	for err == nil {
		if err = catalog.Do(ctx, c.Group(catalog.Group), catalog.Command{Create: &create}); err == nil {
			return c.loadShards(ctx, name, raft.Linearizable)
		}
		if (errors.Is(err, catalog.ErrEarly) || errors.Is(err, ErrNoGroup)) && sleep(ctx, catalogPause) {
			err = nil
		}
	}
	return nil, fmt.Errorf("create the shard set %q: %w", name, err)
}

// startCatalog returns when the cluster has a catalog.
func (c *Client) startCatalog(ctx context.Context) error {
	first := c.Group(raft.DefaultGroup)
	for checked := false; ; checked = true {
		if status, err := first.Status(ctx); err == nil && len(status.Groups) == 1 && status.Groups[0].Upgrade.Catalog {
			return nil
		}
		if !checked {
			if err := c.checkReservedIDs(ctx); err != nil {
				return err
			}
		}
		if status, err := first.Upgrade(ctx, wire.UpgradeStartCatalog); err != nil || status.Catalog {
			return err
		}
		if !sleep(ctx, catalogPause) {
			return fmt.Errorf("%w: the cluster's first set needs all voters, and one has not joined the catalog; check `oarlock status`", context.Cause(ctx))
		}
	}
}

// checkReservedIDs returns an error if the application has opened a group with an id that a catalog would own.
func (c *Client) checkReservedIDs(ctx context.Context) error {
	census, err := c.takeCensus(ctx)
	if err != nil {
		return err
	}
	taken := slices.DeleteFunc(census.groups, func(id raft.GroupID) bool { return id < catalog.Group })
	if len(taken) == 0 {
		return nil
	}
	// Another caller may have started the catalog meanwhile.
	if status, err := c.Group(raft.DefaultGroup).Upgrade(ctx, UpgradeShow); err != nil || status.Catalog || status.CatalogStarting {
		return err
	}
	return fmt.Errorf("%w: shards need the group ids from %d on, but the application uses %s", ErrPlacement, catalog.Group, wire.NameGroups(taken))
}

// Shards returns an existing set. If the set is still being created, it waits. The error matches ErrNoShards if there is
// no such set.
func (c *Client) Shards(ctx context.Context, name string) (*Shards, error) {
	return c.loadShards(ctx, name, raft.Stale)
}

func (c *Client) loadShards(ctx context.Context, name string, level raft.Level) (*Shards, error) {
	if err := catalog.CheckName("shard set", name); err != nil {
		return nil, err
	}
	for {
		a, err := catalog.Ask(ctx, c.Group(catalog.Group), catalog.Request{Map: name}, Consistency{Level: level})
		switch {
		case errors.Is(err, ErrNoGroup), err == nil && a.Map == nil && level != raft.Stale:
			return nil, fmt.Errorf("%w: %q", ErrNoShards, name)
		case err != nil:
			return nil, fmt.Errorf("look up the shard set %q: %w", name, err)
		case a.Map != nil && a.Map.Creating == 0:
			return &Shards{client: c, name: name, routes: a.Map}, nil
		case a.Map != nil && !sleep(ctx, catalogPause):
			return nil, fmt.Errorf("%w: %d of the %d shards of %q are still being created; check `oarlock status`",
				context.Cause(ctx), a.Map.Creating, a.Map.Count, name)
		}
		level = raft.Linearizable
	}
}

// DeleteShards deletes a set with all its data. The servers erase their replicas in the background. It needs the right to
// administer. The error matches ErrNoShards if there is no such set.
func (c *Client) DeleteShards(ctx context.Context, name string) error {
	if err := catalog.CheckName("shard set", name); err != nil {
		return err
	}
	a, err := catalog.Ask(ctx, c.Group(catalog.Group), catalog.Request{Map: name})
	if errors.Is(err, ErrNoGroup) || err == nil && a.Map == nil {
		return fmt.Errorf("%w: %q", ErrNoShards, name)
	} else if err != nil {
		return err
	}
	return catalog.Do(ctx, c.Group(catalog.Group), catalog.Command{Delete: &catalog.Delete{Name: name, ID: a.Map.ID}})
}
