package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/internal/node/shardhost"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// rescue writes the snapshots that `oarlock recover` needs of states on disk, at a start whose log may not let the server
// run (design/storage.md#rescue).
type rescue struct {
	ctx       context.Context
	spec      *Spec
	options   Options
	logger    *slog.Logger
	log       persistentlog.PersistentLog // nil if it does not open
	snapshots *persistentlog.Files
	store     raft.StoreID
	loaded    *apply.Loaded // of Options.Machine; nil unless that has been rescued

	mu       sync.Mutex
	pending  map[raft.GroupID]raft.GroupLimits // the groups that are yet to be saved
	failures error
}

// rescueWithoutLog saves all groups of a store whose log does not open. It returns refusal, with any failure of its own.
func (s *Server) rescueWithoutLog(ctx context.Context, o Options, refusal error) error {
	several, _ := s.spec.Self.Dir.HasSeveralGroups() // The refusal reports a disk that cannot be read.
	if s.spec.Log.inDatabase() || !several && !hasOwnStorage(o.Machine) && o.OpenMachine == nil {
		return refusal
	}
	r := &rescue{ctx: ctx, spec: s.spec, options: o, logger: s.logger, pending: make(map[raft.GroupID]raft.GroupLimits)}
	if err := cmp.Or(r.saveWithoutLog(), r.failures); err != nil {
		//nolint:errorlint // The cause of the refusal alone decides whether a supervisor restarts the server.
		return fmt.Errorf("%w. %s: %v", refusal, rescueFailed, err)
	}
	return refusal
}

const rescueFailed = "`oarlock recover` needs a snapshot of the state machine's storage, which the next start tries again to write"

func (r *rescue) saveWithoutLog() (err error) {
	dir := r.spec.Self.Dir
	groups, err := dir.RecordedGroups()
	if err != nil {
		return err
	}
	for _, group := range withDefaultGroup(groups) {
		r.pending[group] = apply.LimitsOfNewGroup(r.spec.Server.Group.Limits)
	}
	stores, _ := dir.StoreIDs() // Only shards need the id, and they report its absence.
	for _, store := range stores {
		if _, err := os.Stat(r.spec.shardsDir(store)); err == nil || r.store.IsZero() { // A damaged file may name a wrong store.
			r.store = store
		}
	}
	if r.snapshots, err = persistentlog.OpenFiles(dir.Snapshots(), persistentlog.FilesOptions{Logger: r.logger}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.snapshots.Close()) }()
	r.saveOwnGroups()
	if len(r.pending) > 0 && r.options.OpenGroups != nil {
		err = r.options.OpenGroups(func(g Group) error {
			r.saveGroup(g.ID, g.StateMachine)
			return nil
		})
	}
	if len(r.pending) > 0 {
		r.logger.Warn("if these groups have a state on disk, `oarlock recover` needs its snapshot: open them with Options.OpenGroups "+
			"(OAR_OPEN_AT_START in C), and start the server again", "groups", wire.NameGroups(slices.Sorted(maps.Keys(r.pending))))
	}
	return err
}

// rescueWithLog saves the endangered groups of a log that has opened. The additional groups follow in OpenGroup.
// Healthy groups can be endangered too, because the fault of another group may end the whole process.
func (s *Server) rescueWithLog(ctx context.Context, o Options, log persistentlog.PersistentLog, snapshots *persistentlog.Files) error {
	if s.spec.Log.Kind == LogMemory || s.spec.Log.inDatabase() || o.Witness {
		return nil
	}
	identity, err := log.Identity()
	if err != nil {
		return err
	}
	r := &rescue{ctx: ctx, spec: s.spec, options: o, logger: s.logger, log: log, snapshots: snapshots, store: identity.Store}
	if err := r.findEndangered(); err != nil || len(r.pending) == 0 {
		return err
	}
	r.saveOwnGroups()
	r.ctx = context.WithoutCancel(ctx) // ctx may end with the start.
	s.rescue = r
	return nil
}

// withLoaded returns the options for server.Open. They must not serve as a template for other groups. r may be nil.
func (r *rescue) withLoaded(o server.Options) server.Options {
	if r != nil {
		apply.SetLoaded(&o.Group, r.loaded)
	}
	return o
}

// findEndangered sets r.pending.
func (r *rescue) findEndangered() error {
	groups, err := r.log.Groups()
	if err != nil {
		return err
	}
	_, recorded, _ := r.spec.Self.Dir.RecordedDamage() // An unreadable marker must not refuse a start.
	damaged, allContradicted := false, r.isContradicted(raft.DefaultGroup)
	lacksSnapshot := make(map[raft.GroupID]bool)
	r.pending = make(map[raft.GroupID]raft.GroupLimits)
	for _, group := range withDefaultGroup(groups) {
		state, err := r.log.Load(group) // The replica reports the error.
		if state.Snapshot.IsErased() {
			continue
		}
		r.pending[group] = cmp.Or(state.Snapshot.Limits, state.Birth.Limits, apply.LimitsOfNewGroup(r.spec.Server.Group.Limits))
		damaged = damaged || errors.Is(err, persistentlog.ErrDamaged) || state.Hard.Lost || recorded && !r.canReplay(group, state)
		lacksSnapshot[group] = state.Snapshot.IsSyncPoint() && state.First > 1 && (allContradicted || r.isContradicted(group))
	}
	maps.DeleteFunc(r.pending, func(group raft.GroupID, _ raft.GroupLimits) bool { return !damaged && !lacksSnapshot[group] })
	return nil
}

func (r *rescue) isContradicted(group raft.GroupID) bool {
	return errors.Is(contradiction.Check(r.snapshots, group, r.store), contradiction.ErrFound)
}

// canReplay reports whether the entries that a starting replica may read are intact.
func (r *rescue) canReplay(group raft.GroupID, state persistentlog.State) bool {
	for next := max(state.First, state.Snapshot.Index); next < state.Next; {
		blocks, err := r.log.Blocks(group, next, state.Next, apply.LogReadBytes)
		if err != nil {
			return false
		}
		next = blocks[len(blocks)-1].Next()
	}
	return true
}

// saveOwnGroups saves the groups whose state machines the node can get by itself: the default group and the shards.
func (r *rescue) saveOwnGroups() {
	if r.options.OpenMachine == nil {
		r.loaded = r.saveGroup(raft.DefaultGroup, r.options.Machine)
	} else {
		r.save(raft.DefaultGroup, r.withDefaultMachine)
	}
	host := shardhost.Options{Kinds: r.options.Kinds, Dir: r.spec.shardsDir(r.store)}
	for _, group := range slices.Sorted(maps.Keys(r.pending)) {
		label, err := r.snapshots.ReadRecord(group, catalog.LabelRecord)
		if errors.Is(err, persistentlog.ErrNoRecord) {
			continue // The group belongs to the application.
		}
		r.save(group, func(use func(statemachine.StateMachine) error) error {
			switch {
			case group == catalog.Group:
				return nil
			case r.store.IsZero():
				return errors.New("no intact file names the store, so the shard's directory is unknown")
			}
			if err := cmp.Or(err, r.awaitMachines()); err != nil {
				return err
			}
			return shardhost.WithMachine(host, group, label, use)
		})
	}
}

func (r *rescue) withDefaultMachine(use func(statemachine.StateMachine) error) error {
	if found, err := r.spec.Self.Dir.HasState(); !found {
		return err
	}
	machine, err := r.options.OpenMachine(r.spec.Self.Dir.State(), r.logger)
	if err != nil {
		return err
	}
	return errors.Join(use(machine), machine.Close())
}

// saveGroup saves the application's machine, unless that is done or unnecessary. Open the group afterwards, with the result.
func (r *rescue) saveGroup(group raft.GroupID, machine statemachine.StateMachine) *apply.Loaded {
	return r.save(group, func(use func(statemachine.StateMachine) error) error { return use(machine) })
}

// save saves a pending group, and reports the outcome. withMachine lends it the group's state machine.
func (r *rescue) save(group raft.GroupID, withMachine func(use func(statemachine.StateMachine) error) error) *apply.Loaded {
	r.mu.Lock()
	defer r.mu.Unlock()
	limits, pending := r.pending[group]
	if !pending {
		return nil
	}
	delete(r.pending, group)
	logger := r.logger.With("group", uint64(group))
	loaded := new(apply.Loaded)
	err := context.Cause(r.ctx)
	if err == nil {
		err = withMachine(func(machine statemachine.StateMachine) error {
			return r.saveMachine(group, machine, limits, loaded, logger)
		})
	}
	if err != nil {
		logger.Error(rescueFailed, "error", err)
		r.failures = cmp.Or(r.failures, fmt.Errorf("group %d: %w", group, err))
	}
	return loaded
}

func (r *rescue) saveMachine(
	group raft.GroupID, machine statemachine.StateMachine, limits raft.GroupLimits, loaded *apply.Loaded, logger *slog.Logger,
) error {
	if !hasOwnStorage(machine) {
		return nil
	}
	if err := r.awaitMachines(); err != nil {
		return err
	}
	logger.Warn("saving the state machine's storage for `oarlock recover`, because the log is damaged or contradicts the leader's")
	config := apply.Config{Group: group, Machine: machine, Log: r.log, Snapshots: r.snapshots, Store: r.store, Loaded: loaded}
	index, err := apply.Rescue(r.ctx, config, limits, func(file io.Writer) io.Writer {
		return &sparingWriter{to: file, dir: r.spec.Self.Dir.Snapshots()}
	})
	if err == nil && index > 0 {
		logger.Warn("saved the state machine's storage for `oarlock recover`", "index", uint64(index))
	}
	return err
}

func (r *rescue) awaitMachines() error {
	if r.options.AwaitMachines == nil {
		return nil
	}
	return r.options.AwaitMachines()
}

// sparedBytes is the disk space that a rescue leaves to other files.
const sparedBytes = 16 << 20

// sparingWriter fails before the disk is full.
type sparingWriter struct {
	to      io.Writer
	dir     string
	written int64
	allowed int64 // the value of written at which the space is measured again
}

// Write implements io.Writer.
func (w *sparingWriter) Write(p []byte) (int, error) {
	if w.written += int64(len(p)); w.written > w.allowed {
		// If the space is unknown, the write itself finds the limit.
		if usage, err := vfs.Default.GetDiskUsage(w.dir); err == nil && usage.AvailBytes < sparedBytes+uint64(len(p)) {
			return 0, fmt.Errorf("%w: the snapshot needs more than %d MiB: free up space on the file system of %s",
				persistentlog.ErrNoSpace, w.written>>20, w.dir)
		}
		w.allowed = w.written + sparedBytes/4
	}
	return w.to.Write(p)
}
