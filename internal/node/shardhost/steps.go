package shardhost

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// stepTimeouts is the timeout of a placement step, in election timeouts. A membership change continues even after its
// step has timed out.
const stepTimeouts = 5

func (h *Host) perform(ctx context.Context, step placement.Step) (err error) {
	stopping := ctx
	ctx, cancel := context.WithTimeout(ctx, stepTimeouts*h.timeout())
	defer cancel()
	s := h.options.Server
	switch step.Action {
	case placement.Open:
		if step.Seed != nil || step.Founders != nil {
			h.refreshHold(ctx)
		}
		if step.Seed != nil {
			err = h.seed(stopping, step)
		}
		if err == nil {
			err = h.open(step.Group, step.Info, step.Founders, true)
		}
	case placement.Retire:
		err = h.retire(ctx, step.Group)
	case placement.Erase, placement.Destroy:
		err = h.erase(ctx, step)
	case placement.Change:
		_, err = s.ChangeMembership(ctx, step.Group, step.Change)
	case placement.Transfer:
		err = s.TransferLeadership(ctx, step.Group, step.To)
	case placement.Confirm:
		err = s.Barrier(ctx, step.Group)
	case placement.Propose:
		err = h.propose(ctx, step.Command)
	case placement.Activate:
		err = internals.Of(s).Activate(ctx, step.Mark)
	}
	if stopping.Err() != nil {
		return err
	}
	if err != nil {
		h.options.Logger.Debug("a step of the placement has failed, and will be repeated", "step", step.Action.String(), "group", uint64(step.Group), "error", err)
	}
	if step.Action <= placement.Destroy && !errors.Is(err, server.ErrChangeUnsafe) {
		h.noteFailure(step.Group, step.Action, err)
	}
	return err
}

// refreshHold lets the default group catch up, because a new group inherits its hold. It waits only briefly: shards must
// be recoverable while that group has no leader.
func (h *Host) refreshHold(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*h.timeout())
	defer cancel()
	if err := h.options.Server.Barrier(ctx, raft.DefaultGroup); err != nil {
		h.options.Logger.Debug("a new shard follows the last known hold of group 1", "error", err)
	}
}

// noteFailure records that an action on a group has failed, or clears the group's failure if err is nil. The server
// reports the problem "shards" while any failure is recorded.
func (h *Host) noteFailure(id raft.GroupID, action placement.Action, err error) {
	h.mu.Lock()
	_, known := h.failures[id]
	delete(h.failures, id)
	if err != nil {
		if action == placement.Open {
			err = wire.KindCannotOpen(id).Mark(err)
		}
		h.failures[id] = fmt.Errorf("cannot %s group %d: %w", action, id, err)
	}
	var problem error
	if known == (err != nil) {
		h.mu.Unlock()
		return
	} else if len(h.failures) > 0 {
		problem = fmt.Errorf("%w; the server keeps trying, also for other shards that fail", h.failures[slices.Min(slices.Collect(maps.Keys(h.failures)))])
	}
	h.mu.Unlock()
	h.options.Server.SetProblem("shards", problem)
}

func (h *Host) propose(ctx context.Context, c catalog.Command) (err error) {
	h.mu.Lock()
	if h.client == nil {
		h.client, err = h.options.Connect()
	}
	cluster := h.client
	h.mu.Unlock()
	if err != nil {
		return err
	}
	return catalog.Do(ctx, cluster.Group(catalog.Group), c)
}

// openersMax is how many stored shards are opened at a time.
const openersMax = 8

// openStored opens the replicas that this store has, using the label (an encoded GroupInfo) stored with each. The shards
// therefore open even while the catalog has no leader. It skips a group without a readable label: either the reconciler
// opens it later, or it belongs to the application.
func (h *Host) openStored(ctx context.Context) {
	p := internals.Of(h.options.Server)
	ids := make(chan raft.GroupID)
	var openers sync.WaitGroup
	open := func(id raft.GroupID) {
		if info, ok := h.readLabel(id); ok && ctx.Err() == nil && !h.isReplaced(id) {
			h.noteFailure(id, placement.Open, h.open(id, info, nil, false))
		}
	}
	hasLabel := func(id raft.GroupID) bool {
		_, ok := h.readLabel(id)
		return ok
	}
	stored := p.Stored()
	// Open the catalog first, and let it catch up before opening the shards. A label on any stored group proves that
	// catalog.Group is a catalog, even if the catalog's own label is lost.
	if len(stored) > 1 && stored[0] == catalog.Group && slices.ContainsFunc(stored, hasLabel) {
		h.noteFailure(catalog.Group, placement.Open, h.open(catalog.Group, statemachine.GroupInfo{}, nil, !hasLabel(catalog.Group)))
		h.awaitCatalog(ctx)
		stored = stored[1:]
	}
	for i, id := range stored {
		if i < openersMax {
			openers.Go(func() {
				for id := range ids {
					open(id)
				}
			})
		}
		ids <- id
	}
	close(ids)
	openers.Wait()
}

// shardLabels returns the readable labels of the shards among some groups.
func (h *Host) shardLabels(ids []raft.GroupID) map[raft.GroupID]statemachine.GroupInfo {
	labels := make(map[raft.GroupID]statemachine.GroupInfo)
	for _, id := range ids {
		if info, ok := h.readLabel(id); ok && info.Set != "" {
			labels[id] = info
		}
	}
	return labels
}

func (h *Host) readLabel(id raft.GroupID) (info statemachine.GroupInfo, ok bool) {
	label, err := internals.Of(h.options.Server).Label(id)
	ok = err == nil && label != nil && msgpack.Unmarshal(label, &info) == nil
	return info, ok
}

func (h *Host) open(id raft.GroupID, info statemachine.GroupInfo, founders []raft.Member, writeLabel bool) (err error) {
	o := h.options.Group
	o.ID, o.Founders, o.Priority, o.InternalKeepsLevel = id, founders, 0, false
	var label []byte
	if writeLabel {
		if label, err = msgpack.Marshal(info); err != nil {
			return err
		}
	}
	if id != catalog.Group {
		if o.StateMachine, err = h.newMachine(id, h.withDir(info)); err != nil {
			return err
		}
		if err := internals.Of(h.options.Server).Open(o, label); err != nil {
			return errors.Join(err, h.closeMachine(id))
		}
		return nil
	}
	machine := catalog.NewMachine(h.wakeUp)
	o.StateMachine, o.Limits = machine, raft.GroupLimits{}
	if err := internals.Of(h.options.Server).Open(o, label); err != nil {
		return err
	}
	h.catalog.Store(machine)
	return nil
}

// WithMachine creates the state machine of a stored shard that is not open, calls use, and closes the machine. It needs
// only o.Kinds and o.Dir. label is the value of the group's catalog.LabelRecord.
func WithMachine(o Options, id raft.GroupID, label []byte, use func(statemachine.StateMachine) error) error {
	var info statemachine.GroupInfo
	if err := msgpack.Unmarshal(label, &info); err != nil {
		return err
	}
	h := &Host{options: o, machines: make(map[raft.GroupID]statemachine.StateMachine), inUse: make(map[uintptr]bool)}
	m, err := h.newMachine(id, h.withDir(info))
	if err != nil {
		return err
	}
	return errors.Join(use(m), h.closeMachine(id))
}

func (h *Host) newMachine(id raft.GroupID, info statemachine.GroupInfo) (m statemachine.StateMachine, err error) {
	defer panics.Recover(func() string { return "Kind.New" }, &err)
	kind, ok := h.options.Kinds[info.Kind]
	if !ok {
		return nil, fmt.Errorf("the set %q has the kind %q, which this program has not registered: start a program that has it", info.Set, info.Kind)
	}
	// Close any previous state machine of the group. A refused erasure closes the replica, but leaves its machine open.
	if err := h.closeMachine(id); err != nil {
		return nil, err
	}
	if err := h.createDir(); err != nil {
		return nil, err
	}
	if m, err = kind.New(info); err != nil {
		return nil, fmt.Errorf("the kind %q: %w", info.Kind, err)
	}
	if err := h.adopt(id, m); err != nil {
		return nil, fmt.Errorf("the kind %q %w", info.Kind, err)
	}
	return m, nil
}

// closeMachine forgets the state machine of a stopped replica, and closes it if it is an io.Closer.
func (h *Host) closeMachine(id raft.GroupID) (err error) {
	defer panics.Recover(func() string { return "Close" }, &err)
	h.mu.Lock()
	m, ok := h.machines[id].(io.Closer)
	delete(h.inUse, addressOf(h.machines[id]))
	delete(h.machines, id)
	h.mu.Unlock()
	if !ok {
		return nil
	}
	if err := m.Close(); err != nil {
		return fmt.Errorf("close the state machine of group %d: %w", id, err)
	}
	return nil
}

// erase performs an Erase or Destroy step. It deletes the server's data of the replica first, so that the application's
// storage is no longer in use, and then deletes that storage.
func (h *Host) erase(ctx context.Context, step placement.Step) (err error) {
	if p := internals.Of(h.options.Server); step.Action == placement.Destroy {
		err = p.Destroy(ctx, step.Group)
	} else {
		err = p.Erase(ctx, step.Group, step.At)
	}
	if err != nil || step.Group == catalog.Group {
		return err
	}
	if err := h.closeMachine(step.Group); err != nil {
		return err
	}
	if err := h.DropStorage(step.Info); err != nil {
		return err
	}
	if err := h.removeDir(step.Info); err != nil || h.options.Forget == nil {
		return err
	}
	return h.options.Forget(step.Group)
}
