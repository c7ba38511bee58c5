package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/clientcore"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

var (
	// ErrNoShards means that the cluster has no shard set with that name, or that the set was deleted.
	ErrNoShards = catalog.ErrNoSet
	// ErrShardsExist means that a set with that name already exists with a different kind, count or number of replicas.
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

// ShardOf returns the number of the shard that owns key, in a set of count shards: (XXH64(key, seed 0) * count) >> 64.
func ShardOf(key []byte, count int) int { return catalog.ShardOf(key, count) }

// Shards routes keys to the shards of one set. It is safe for concurrent use, and works until its Client is closed.
type Shards struct {
	hub     *hub
	name    string
	id      raft.GroupID
	options ShardOptions
	clients []atomic.Pointer[Client] // the client of each shard; nil until that shard is first used

	// The hub's lock guards the other fields.
	routes             []catalog.Route
	revision           uint64
	deleted            error
	doubted, reloading bool
}

func newShards(h *hub, name string, m *catalog.Map) *Shards {
	o := ShardOptions{Kind: m.Kind, Count: len(m.Shards), Replicas: m.Replicas}
	return &Shards{hub: h, name: name, id: m.ID, options: o, clients: make([]atomic.Pointer[Client], o.Count)}
}

// Name returns the name of the set.
func (s *Shards) Name() string { return s.name }

// Options returns the kind, the count and the number of replicas of the set.
func (s *Shards) Options() ShardOptions { return s.options }

// Count returns the number of shards.
func (s *Shards) Count() int { return s.options.Count }

// For returns the client of the shard that owns key. As with Client.Group, you need not close this client. Its calls
// follow the shard from server to server, and fail with ErrNoShards once the set is deleted.
func (s *Shards) For(key string) *Client { return s.Shard(ShardOf([]byte(key), s.Count())) }

// Shard is like For, but selects the shard by number. It panics if number is not between 0 and Count - 1.
func (s *Shards) Shard(number int) *Client {
	if number < 0 || number >= s.Count() {
		panic(fmt.Sprintf("oarlock: the set %q has the shards 0 to %d, but not shard %d", s.name, s.Count()-1, number))
	}
	if c := s.clients[number].Load(); c != nil {
		return c
	}
	h := s.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	var g *clientcore.GroupCore
	if id := s.routes[number].Group; s.deleted == nil {
		g = h.mux.Group(id)
	} else {
		g = h.mux.EndedGroup(id, s.deleted)
	}
	c := h.clientOf(g)
	s.clients[number].Store(c)
	return c
}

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

// catalogPause is the polling interval while the cluster is still setting up the catalog or a shard set.
const catalogPause = 25 * time.Millisecond

// CreateShards creates a shard set, and waits until all its shards are ready. It is safe to repeat, also at every start
// and from several programs. Unless the set exists, it needs the right to administer. Creating the cluster's first set
// needs every voter to be running. If the error matches ErrUnknown, the set may exist.
func (c *Client) CreateShards(ctx context.Context, name string, o ShardOptions) (*Shards, error) {
	o.Count, o.Replicas = cmp.Or(o.Count, catalog.CountDefault), cmp.Or(o.Replicas, catalog.ReplicasDefault)
	create := catalog.Create{Name: name, Kind: o.Kind, Count: o.Count, Replicas: o.Replicas}
	err := create.Validate()
	if err == nil {
		err = c.startCatalog(ctx)
	}
	for err == nil {
		if err = c.changeCatalog(ctx, catalog.Command{Create: &create}); err != nil {
			break
		}
		s, lookErr := c.Shards(ctx, name)
		if lookErr == nil && s.options == o {
			return s, nil
		}
		if lookErr != nil && !errors.Is(lookErr, ErrNoShards) { // Retry on ErrNoShards: another program has just deleted the set.
			err = clientcore.WithUnknownOutcome(lookErr)
		}
	}
	if errors.Is(err, ErrDenied) { // Report the denial unless there was nothing to create.
		if s, lookErr := c.Shards(ctx, name); lookErr == nil && s.options == o {
			return s, nil
		}
	}
	return nil, fmt.Errorf("create the shard set %q: %w", name, err)
}

// changeCatalog executes a catalog command, with retries. The commands are safe to repeat, so retries need no session.
func (c *Client) changeCatalog(ctx context.Context, command catalog.Command) error {
	for unknown := false; ; {
		err := catalog.Do(ctx, c.Group(catalog.Group), command)
		unknown = unknown || errors.Is(err, ErrUnknown)
		mayPass := errors.Is(err, ErrUnknown) && !errors.Is(err, ErrMalformed) || errors.Is(err, catalog.ErrEarly)
		if mayPass && c.open.Err() == nil && clock.Sleep(ctx, catalogPause) {
			continue
		}
		if mayPass && ctx.Err() != nil && !errors.Is(err, context.Cause(ctx)) {
			err = fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
		// If an earlier attempt may have been executed, report an unknown outcome. ErrNoShards and ErrShardsExist are
		// exceptions: the catalog returned them after those attempts, so they are final.
		if answered := errors.Is(err, ErrNoShards) || errors.Is(err, ErrShardsExist); err != nil && unknown && !answered && !errors.Is(err, ErrUnknown) {
			err = clientcore.WithUnknownOutcome(err)
		}
		return err
	}
}

// startCatalog creates the cluster's catalog if necessary, and waits until it is active. Its errors never match
// ErrUnknown, because it creates no set.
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
		status, err := admin.Of(first).Upgrade(ctx, wire.UpgradeStartCatalog)
		if err == nil && status.Catalog || err != nil && !errors.Is(err, ErrUnknown) {
			return err
		}
		if c.open.Err() != nil {
			return ErrClosed
		}
		ctx = progress.Mute(ctx)
		if !clock.Sleep(ctx, catalogPause) {
			return fmt.Errorf("%w: %w: the cluster's first set needs all voters, and one has not joined the catalog; check `oarlock status`",
				ErrNotSent, context.Cause(ctx))
		}
	}
}

// checkReservedIDs returns an error if the application has opened a group with an id that is reserved for the catalog and
// the shards.
func (c *Client) checkReservedIDs(ctx context.Context) error {
	groups, err := c.Groups(ctx)
	if err != nil {
		return err
	}
	taken := slices.DeleteFunc(groups, func(id raft.GroupID) bool { return id < catalog.Group })
	if len(taken) == 0 {
		return nil
	}
	// The reserved ids are no conflict if another caller has started the catalog meanwhile.
	if has, err := c.findCatalog(ctx); err != nil || has {
		return err
	}
	return fmt.Errorf("%w: shards need the group ids from %d on, but the application uses %s", ErrPlacement, catalog.Group, wire.NameGroups(taken))
}

// Shards returns an existing set. If the set is still being created, it waits. The error matches ErrNoShards if there is
// no such set. If the catalog has no leader, Shards falls back to a server's local copy of the catalog after a second.
func (c *Client) Shards(ctx context.Context, name string) (*Shards, error) {
	h := c.groupHub()
	var creating *catalog.Map // the latest map that showed the set as still being created
	for {
		a, err := h.readMap(ctx, name)
		switch {
		case err != nil && ctx.Err() != nil && creating != nil:
			return nil, stillCreating(ctx, name, creating)
		case err != nil:
			return nil, fmt.Errorf("look up the shard set %q: %w", name, err)
		case a.Map == nil:
			return nil, fmt.Errorf("%w: %q", ErrNoShards, name)
		case a.Map.Creating == 0 && len(a.Map.Shards) > 0:
			if s := h.adopt(name, a); s != nil {
				return s, nil
			}
			return nil, ErrClosed
		}
		creating = a.Map
		if !clock.Sleep(ctx, catalogPause) {
			return nil, stillCreating(ctx, name, creating)
		}
	}
}

func stillCreating(ctx context.Context, name string, m *catalog.Map) error {
	return fmt.Errorf("%w: %d of the %d shards of %q are still being created; check `oarlock status`",
		context.Cause(ctx), m.Creating, m.Count, name)
}

// DeleteShards deletes a set with all its data. The servers erase their replicas in the background. It needs the right to
// administer. The error matches ErrNoShards if there is no such set, and ErrUnknown if the set may have been deleted.
func (c *Client) DeleteShards(ctx context.Context, name string) error {
	if err := catalog.CheckName("shard set", name); err != nil {
		return err
	}
	h := c.groupHub()
	var a catalog.Answer
	has, err := h.findCatalog(ctx)
	if has {
		a, err = catalog.Ask(ctx, c.Group(catalog.Group), catalog.Request{Map: name})
	}
	if err == nil && a.Map == nil {
		return fmt.Errorf("%w: %q", ErrNoShards, name)
	}
	if err == nil {
		err = c.changeCatalog(ctx, catalog.Command{Delete: &catalog.Delete{Name: name, ID: a.Map.ID}})
	}
	if err != nil && !errors.Is(err, ErrNoShards) { // Ignore ErrNoShards: an earlier attempt may have deleted the set.
		return fmt.Errorf("delete the shard set %q: %w", name, err)
	}
	h.forget(a.Map.ID)
	return nil
}
