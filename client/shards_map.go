package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/clientcore"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/raft"
)

// A call never waits for the catalog. It keeps trying the servers, while a goroutine reloads the shard map in the background.

// reloadPauseMin and reloadPauseMax bound the pause between two reloads of a shard map. The pause grows while the map
// stays unchanged.
const reloadPauseMin, reloadPauseMax = 50 * time.Millisecond, 2 * time.Second

// reloadTimeoutMax bounds the timeout of a reload, which begins at DialTimeout and doubles on a slow link.
const reloadTimeoutMax = 2 * time.Minute

// change runs an event that changes the multiplexer, unless the client is closed.
func (h *hub) change(event func()) {
	// The error can be ignored here: it reports a panic, which Close also returns.
	_ = h.runEvent(func() {
		h.mux.BeginEvent(h.now())
		if !h.closed {
			event()
		}
	})
}

// adopt returns the Shards for the complete shard map in a, creating it if necessary. It applies that map unless the
// client already has a newer one.
func (h *hub) adopt(name string, a catalog.Answer) (s *Shards) {
	h.change(func() {
		if s = h.sets[a.Map.ID]; s == nil {
			s = newShards(h, name, a.Map)
			h.sets[s.id] = s
		}
		s.apply(a)
	})
	return s
}

// apply installs the shard map in a if it is newer than the current map, and reports whether it did. The caller holds the
// hub's lock.
func (s *Shards) apply(a catalog.Answer) bool {
	if s.routes != nil && a.Revision <= s.revision || len(a.Map.Shards) != s.Count() || s.deleted != nil {
		return false
	}
	h, old := s.hub, s.routes
	s.routes, s.revision = a.Map.Shards, a.Revision
	for number, route := range s.routes {
		h.setOf[route.Group] = s
		h.mux.SetShard(route.Group, route.Servers)
		if old == nil || old[number].Group == route.Group {
			continue
		}
		replaced := old[number].Group
		delete(h.setOf, replaced)
		s.clients[number].Store(nil)
		why := fmt.Errorf("%w: a recovery has replaced group %d by group %d as shard %d of %q", ErrNoGroup, replaced, route.Group, number, s.name)
		h.mux.EndShard(replaced, route.Group, why)
	}
	return true
}

// forget removes a deleted shard set from the client, and fails the calls to its shards.
func (h *hub) forget(id raft.GroupID) {
	h.change(func() {
		s := h.sets[id]
		if s == nil {
			return
		}
		s.deleted = fmt.Errorf("%w: %q was deleted", ErrNoShards, s.name)
		delete(h.sets, id)
		for _, route := range s.routes {
			delete(h.setOf, route.Group)
			h.mux.EndShard(route.Group, 0, s.deleted)
		}
	})
}

// lookUp starts a catalog lookup for a group that its known servers have failed to serve. The caller holds mu.
func (h *hub) lookUp(g *clientcore.GroupCore) {
	if set := h.setOf[g.ID()]; set != nil {
		set.doubted = true
		if !set.reloading {
			set.reloading = true
			h.goroutines.Go(set.reloadWhileDoubted)
		}
	} else if !h.verifying[g] {
		h.verifying[g] = true
		h.goroutines.Go(func() { h.verify(g) })
	}
}

func (s *Shards) reloadWhileDoubted() {
	h := s.hub
	timeout := h.dialer().Timeout()
	for pauses := clock.NewBackoff(reloadPauseMin, reloadPauseMax); ; {
		h.mu.Lock()
		again := s.doubted && s.deleted == nil
		s.doubted, s.reloading = false, again
		h.mu.Unlock()
		if !again {
			return
		}
		changed, timedOut := s.reload(raft.Stale, timeout)
		if timedOut { // A stale read waits for no leader, so the link is slow or full, and would defeat the same timeout again.
			timeout = min(2*timeout, max(timeout, reloadTimeoutMax))
		}
		if !changed {
			changed, _ = s.reload(raft.Linearizable, timeout)
		}
		if changed {
			pauses.Reset()
		}
		if !clock.Sleep(h.open, pauses.Next()) {
			return
		}
	}
}

// reload reads the shard map once, and reports whether it has changed. A stale read needs no leader, but cannot prove
// that the set was deleted. Other errors than a timeout are ignored, because calls that keep failing trigger another reload.
func (s *Shards) reload(level raft.Level, timeout time.Duration) (changed, timedOut bool) {
	h := s.hub
	ctx, cancel := context.WithTimeout(h.open, timeout)
	defer cancel()
	a, err := catalog.Ask(ctx, h.Group(catalog.Group), catalog.Request{Map: s.name}, Consistency{Level: level})
	switch {
	case err != nil:
	case a.Map != nil && a.Map.ID == s.id:
		h.change(func() { changed = s.apply(a) })
	case level == raft.Linearizable:
		h.forget(s.id)
	}
	return changed, errors.Is(err, context.DeadlineExceeded)
}

// verify asks the catalog whether a group exists, after all servers have returned ErrNoGroup and no shard map lists it.
// If the group does not exist, or access is denied, the unsent calls fail. Otherwise they continue, because the group's
// servers may be down or unknown.
func (h *hub) verify(g *clientcore.GroupCore) {
	ctx, cancel := context.WithTimeout(h.open, 2*h.dialer().Timeout())
	defer cancel()
	h.mu.Lock()
	lastCall := g.BeginLookUp()
	h.mu.Unlock()
	exists, err := h.groupExists(ctx, g.ID())
	if exists || err != nil {
		clock.Sleep(h.open, h.mux.BackoffMax())
	}
	h.change(func() {
		g.EndLookUp(lastCall, !exists && (err == nil || errors.Is(err, ErrDenied)))
		delete(h.verifying, g)
	})
}

func (h *hub) groupExists(ctx context.Context, id raft.GroupID) (bool, error) {
	if has, err := h.findCatalog(ctx); !has || id == catalog.Group {
		return has, err
	}
	a, err := catalog.Ask(ctx, h.Group(catalog.Group), catalog.Request{From: id})
	if err != nil || a.State == nil {
		return false, err
	}
	r := a.State.Record(id)
	return r != nil && r.IsCurrent(), nil
}

// findCatalog reports whether the cluster has a catalog, or is starting one.
func (c *Client) findCatalog(ctx context.Context) (bool, error) {
	stage, err := c.catalogStage(ctx)
	return stage.Catalog || stage.CatalogStarting, err
}

// catalogStage returns a status whose fields Catalog and CatalogStarting are current. Any server can confirm that a
// catalog exists, but only the default group's leader can confirm that there is no catalog.
func (c *Client) catalogStage(ctx context.Context) (none UpgradeStatus, _ error) {
	h, first := c.groupHub(), c.Group(raft.DefaultGroup)
	for before := (GroupStatus{}); !h.hasCatalog.Load(); {
		var g GroupStatus
		status, err := first.Status(ctx)
		if err != nil && !errors.Is(err, ErrNoGroup) { // Ignore ErrNoGroup: Barrier below waits for servers that are still opening the group.
			return none, err
		} else if len(status.Groups) == 1 {
			g = status.Groups[0]
		} else if err == nil {
			return none, fmt.Errorf("%w: server %d has reported %d groups instead of one", ErrMalformed, status.Server, len(status.Groups))
		}
		if g.Upgrade.Catalog {
			h.hasCatalog.Store(true)
			break
		}
		// Trust this status if the server has been leader since before the previous Barrier call. It has then executed every
		// command acknowledged before that call.
		if g.Leader != 0 && g.Leader == status.Server && before.Leader == g.Leader && before.Term == g.Term {
			return g.Upgrade, nil
		}
		if err := first.Barrier(ctx); errors.Is(err, ErrNoGroup) {
			return none, nil
		} else if err != nil {
			return none, err
		}
		before, ctx = g, progress.Mute(ctx)
	}
	return UpgradeStatus{Catalog: true}, nil
}

// readMap reads a set's shard map from the catalog. If the catalog has no leader, it accepts a server's local copy that
// contains the set and is at least as new as the catalog state that this client has seen.
func (h *hub) readMap(ctx context.Context, name string) (a catalog.Answer, err error) {
	if err := catalog.CheckName("shard set", name); err != nil {
		return a, err
	}
	if has, err := h.findCatalog(ctx); !has {
		return a, err
	}
	c, request := h.Group(catalog.Group), catalog.Request{Map: name}
	for wait := remote.SlowServerWait(ctx); ; wait *= 2 {
		limited, cancel := context.WithTimeout(ctx, wait)
		a, err = catalog.Ask(limited, c, request)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return a, err
		}
		limited, cancel = context.WithTimeout(ctx, wait)
		seen, own := c.Seen(), ownCopy{Client: c}
		a, err = catalog.Ask(limited, &own, request)
		cancel()
		if err == nil && a.Map != nil && raft.Index(own.index) >= seen {
			return a, nil
		}
	}
}

// ownCopy is a catalog.Caller that queries a server's local state, and records the log index of that state.
type ownCopy struct {
	*Client
	index uint64
}

// Query implements catalog.Caller.
func (o *ownCopy) Query(ctx context.Context, query []byte, _ ...Consistency) (result []byte, err error) {
	result, o.index, err = o.callIndexed(ctx, OpQueryLocal, query)
	return result, err
}
