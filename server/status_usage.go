package server

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// usageCache has the latest usage of a group's state machine. The machine counts without locks, so only the apply queue
// may ask it, and does so only for a monitor (design/operations.md#the-applications-metrics).
type usageCache struct {
	mu      sync.Mutex
	latest  wire.Usage
	index   raft.Index    // the last executed entry when the machine was last asked
	pending chan struct{} // closed when the queued job has ended; nil without one
}

// Usage returns the usage of each model and class. It asks those that have executed an entry since the previous call.
// For one that has not answered when ctx ends, it returns the previous numbers. The caller must not modify them.
func (p placement) Usage(ctx context.Context) map[raft.GroupID]wire.Usage {
	var reporting []*group
	var pending []<-chan struct{}
	for _, g := range p.s.sortedGroups() {
		if !g.replica.Applier.Reports() || g.leaving.Load() {
			continue
		}
		reporting = append(reporting, g)
		if ended := g.refreshUsage(); ended != nil {
			pending = append(pending, ended)
		}
	}
	for _, ended := range pending {
		select {
		case <-ended:
		case <-ctx.Done():
		}
	}
	all := make(map[raft.GroupID]wire.Usage, len(reporting))
	for _, g := range reporting {
		g.usage.mu.Lock()
		all[g.id] = g.usage.latest
		g.usage.mu.Unlock()
	}
	return all
}

// refreshUsage returns a channel that is closed once the cache is refreshed, or nil if it is current.
func (g *group) refreshUsage() <-chan struct{} {
	c, applier := &g.usage, g.replica.Applier
	c.mu.Lock()
	pending, applied := c.pending, applier.Applied()
	if pending != nil || c.index == applied {
		c.mu.Unlock()
		return pending
	}
	ended := make(chan struct{})
	c.pending, c.index = ended, applied
	c.mu.Unlock()
	var usage wire.Usage
	read := func() (err error) {
		usage, err = applier.Usage()
		return err
	}
	g.readMachine("report the application's metrics", read, func(err error) {
		if isStopping := errors.Is(err, ErrClosed) || errors.Is(err, ErrFenced); err != nil && !isStopping {
			g.s.hub.publish([]Event{{Kind: EventProblem, Group: g.id, Err: fmt.Errorf("the application's metrics are out of date: %w", err)}})
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if err == nil {
			c.latest = usage
		}
		c.pending = nil
		close(ended)
	})
	return ended
}
