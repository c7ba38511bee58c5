// Package shardhost runs the catalog and the shards on a server. It performs the steps that package placement decides.
// In a cluster without a catalog, it is one goroutine that waits.
package shardhost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// ZoneTag is the tag of a server's profile that names its zone.
const ZoneTag = wire.ZoneTag

// Options describe a Host.
type Options struct {
	Server *server.Server
	Kinds  map[string]statemachine.Kind
	Zone   string
	// ReplaceAfter is server.Options.ReplaceAfter.
	ReplaceAfter time.Duration
	// FollowVoters is server.Options.ShardsFollowVoters.
	FollowVoters bool
	// Group has the settings of the default group. The catalog and the shards use its timeouts and limits.
	Group server.GroupOptions
	// Dir is the parent of the storage directories of the shards' state machines. If it is "", they get no directory.
	Dir string
	// Connect returns a client of the cluster. The Host calls it when it first needs one, and closes the client.
	Connect func() (*client.Client, error)
	// Forget is called after a replica was erased. It may be nil.
	Forget func(raft.GroupID) error
	Logger *slog.Logger
}

// CheckKinds returns an error for the first invalid kind.
func CheckKinds(kinds map[string]statemachine.Kind) error {
	for _, name := range slices.Sorted(maps.Keys(kinds)) {
		if err := catalog.CheckName("kind", name); err != nil {
			return err
		}
		if kinds[name].New == nil {
			return fmt.Errorf("the kind %q has no function New", name)
		}
	}
	return nil
}

// Host runs the shards of one server.
type Host struct {
	options           Options
	configuredTimeout time.Duration // the maximum election timeout
	stop              context.CancelFunc
	running           sync.WaitGroup
	wake              chan struct{} // has capacity 1

	dirExists atomic.Bool
	catalog   atomic.Pointer[catalog.Machine] // nil unless the catalog is open
	vacate    atomic.Pointer[[]raft.ServerID] // the latest argument of Vacate, until the reconciler gets it

	mu       sync.Mutex
	touched  map[raft.GroupID]bool
	finished []outcome
	machines map[raft.GroupID]statemachine.StateMachine // the state machines of the open shards
	inUse    map[uintptr]bool                           // the addresses of the shards' state machines, to detect one that is used twice
	failures map[raft.GroupID]error
	client   *client.Client // the client from Options.Connect; nil until it is first needed
	starting string         // why the stored shards are not ready since the server started, or ""
}

type outcome struct {
	step placement.Step
	err  error
}

// Start opens the stored shards in the background, and follows the catalog from then on. The options must be valid.
func Start(o Options) *Host {
	h := &Host{
		options: o, wake: make(chan struct{}, 1), touched: make(map[raft.GroupID]bool), failures: make(map[raft.GroupID]error),
		machines: make(map[raft.GroupID]statemachine.StateMachine), inUse: make(map[uintptr]bool),
		configuredTimeout: cmp.Or(o.Group.ElectionTimeoutMax, 2*o.Group.ElectionTimeoutMin, 600*time.Millisecond),
	}
	h.options.Kinds = maps.Clone(o.Kinds)
	var ctx context.Context
	ctx, h.stop = context.WithCancel(context.Background())
	internals.Of(o.Server).Watch(h.touch)
	stored := internals.Of(o.Server).Stored()
	if len(stored) > 0 {
		h.starting = "the stored replicas of shards are being opened"
	}
	internals.Of(o.Server).SetHost(h)
	h.running.Go(func() {
		h.openStored(ctx)
		if len(stored) > 0 {
			h.running.Go(func() { h.watchStart(ctx, stored) })
		}
		h.run(ctx, stored)
	})
	return h
}

func (h *Host) touch(id raft.GroupID) {
	if id > catalog.Group {
		h.mu.Lock()
		h.touched[id] = true
		h.mu.Unlock()
	} else if id != raft.DefaultGroup && id != catalog.Group {
		return
	}
	h.wakeUp()
}

func (h *Host) wakeUp() { chans.Notify(h.wake) }

// Replica implements placement.Server.
func (h *Host) Replica(id raft.GroupID) wire.PlacedReplica {
	return internals.Of(h.options.Server).Replica(id)
}

// Catalog returns this server's copy of the catalog, which may be out of date, or nil if the server has none.
func (h *Host) Catalog() *catalog.State {
	if m := h.catalog.Load(); m != nil {
		return m.State()
	}
	return nil
}

// Vacate passes a request to placement.Reconciler.Vacate. It does not block.
func (h *Host) Vacate(servers []raft.ServerID) {
	h.vacate.Store(&servers)
	h.wakeUp()
}

func (h *Host) run(ctx context.Context, stored []raft.GroupID) {
	s, began := h.options.Server, time.Now()
	identity := s.StatusFrom(0, 0).Identity
	reconciler := placement.NewReconciler(placement.Config{
		Cluster: identity.Cluster, Self: catalog.Store{Server: identity.Server, ID: identity.Store},
		Zone: h.options.Zone, Kinds: slices.Sorted(maps.Keys(h.options.Kinds)), Timeout: h.configuredTimeout, Stored: h.shardLabels(stored),
		ReplaceAfter: h.options.ReplaceAfter, FollowVoters: h.options.FollowVoters,
	}, h)
	timer := time.NewTimer(0)
	defer timer.Stop()
	var checked *catalog.State
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.Done():
			return
		case <-h.wake:
		case <-timer.C:
		}
		if state := h.Catalog(); state != checked {
			checked = state
			s.SetProblem("kinds", h.missingKind(state, identity.Server))
		}
		h.report(reconciler, time.Since(began))
		wasDead := reconciler.Dead()
		for _, step := range reconciler.Steps(time.Since(began)) {
			h.running.Go(func() {
				err := h.perform(ctx, step)
				h.mu.Lock()
				h.finished = append(h.finished, outcome{step, err})
				h.mu.Unlock()
				h.wakeUp()
			})
		}
		if dead := reconciler.Dead(); dead != 0 && dead != wasDead {
			h.options.Logger.Warn("a server counts as dead, so its shards move to the servers that can take them", "dead", uint64(dead))
		}
		timer.Stop()
		if reconciler.Deadline() != raft.Never {
			timer.Reset(reconciler.Deadline() - time.Since(began))
		}
	}
}

// report passes the events since its last call to the reconciler.
func (h *Host) report(to *placement.Reconciler, now time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, o := range h.finished {
		to.Done(now, o.step, o.err)
	}
	if servers := h.vacate.Swap(nil); servers != nil {
		to.Vacate(now, *servers)
	}
	for id := range h.touched {
		to.Touch(id)
	}
	h.finished = nil
	if len(h.touched) > 0 {
		h.touched = make(map[raft.GroupID]bool)
	}
}

// Stop ends the Host's work. Call it before the server is closed, so that no shard moves to a server that is leaving.
func (h *Host) Stop() { h.stop() }

// Close waits for the steps that are still running, and closes the state machines. The server must be closed. If the
// error matches server.ErrStuck, Close may be called again.
func (h *Host) Close(timeout time.Duration) error {
	h.stop()
	select {
	case <-chans.Go(h.running.Wait):
	case <-time.After(timeout):
		return fmt.Errorf("%w: a call to Kind.New or Kind.Drop has not returned", server.ErrStuck)
	}
	var err error
	for _, id := range slices.Sorted(maps.Keys(h.machines)) {
		err = errors.Join(err, h.closeMachine(id))
	}
	if h.client != nil {
		err = errors.Join(err, h.client.Close())
	}
	return err
}

// timeout returns the maximum election timeout in force, which is longer on a slow network or disk.
func (h *Host) timeout() time.Duration {
	return max(h.configuredTimeout, internals.Of(h.options.Server).ElectionTimeout())
}
