package shardhost

import (
	"context"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// catchUpSteps limits how long a starting server waits for its copy of the catalog to catch up with a leader. The unit is
// the timeout of one placement step (stepTimeouts election timeouts).
const catchUpSteps = 20

// awaitCatalog waits until this server's copy of the catalog is current, so that it does not start a group that a
// recovery has replaced. It gives up if the catalog has no leader, because the replicas must vote and serve stale reads
// even then. The server keeps them from leading.
func (h *Host) awaitCatalog(ctx context.Context) {
	step := func() time.Duration { return stepTimeouts * h.timeout() }
	hadLeader := time.Now()
	for began := time.Now(); h.Catalog() != nil && ctx.Err() == nil && time.Since(began) < catchUpSteps*step(); {
		limited, cancel := context.WithTimeout(ctx, h.timeout())
		err := h.options.Server.Barrier(limited, catalog.Group)
		cancel()
		own := h.Replica(catalog.Group)
		if own.Status.Leader != 0 {
			hadLeader = time.Now()
		}
		if err == nil || own.Stopped || time.Since(hadLeader) >= step() {
			return
		}
		clock.Sleep(ctx, h.timeout()/32)
	}
}

// isReplaced reports whether this server's copy of the catalog says that a group must never run again.
func (h *Host) isReplaced(id raft.GroupID) bool {
	state := h.Catalog()
	return state != nil && state.HasEnded(id)
}

// seed writes the first replica of a shard that is recovered, or begins high.
func (h *Host) seed(ctx context.Context, step placement.Step) error {
	o, from := h.options.Group, step.Seed.From
	o.ID = step.Group
	if !step.Seed.Copy {
		from = 0
	}
	return internals.Of(h.options.Server).SeedAbove(ctx, o, step.Address, from, step.Seed.Time, step.At.Index)
}

func (h *Host) retire(ctx context.Context, id raft.GroupID) error {
	if err := internals.Of(h.options.Server).Retire(ctx, id); err != nil {
		return err
	}
	h.noteFailure(id, placement.Retire, nil)
	return h.closeMachine(id)
}

// DropStorage deletes the storage that a shard's kind keeps outside the data directory. This store must not have a
// replica of the shard.
func (h *Host) DropStorage(info statemachine.GroupInfo) (err error) {
	defer panics.Recover(func() string { return "Kind.Drop" }, &err)
	if drop := h.options.Kinds[info.Kind].Drop; drop != nil {
		if err := drop(h.withDir(info)); err != nil {
			return fmt.Errorf("the kind %q: %w", info.Kind, err)
		}
	}
	return nil
}
