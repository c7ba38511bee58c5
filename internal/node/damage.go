package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

const (
	// repairTimeout is how long a starting server waits for a leader that allows a repair.
	repairTimeout = 30 * time.Second
	// damageCheckInterval is how often a running server checks whether it should stop for a repair.
	damageCheckInterval = time.Second
	// damageCheckPerGroup is the minimum time per group between two damage checks. A check visits every group, so a server
	// with many groups checks less often.
	damageCheckPerGroup = 5 * time.Millisecond
	// damageRetryInterval replaces damageCheckInterval after a start at which no leader allowed the repair.
	damageRetryInterval = 10 * time.Minute
)

// openOrRepairStore opens the member's store. If the store is damaged and repairs are on, it is replaced first. If
// it stays unusable, the states on disk are rescued.
func (s *Server) openOrRepairStore(
	ctx context.Context, o Options, logger *slog.Logger,
) (persistentlog.PersistentLog, *persistentlog.Files, error) {
	spec, dir := s.spec, s.spec.Self.Dir
	if spec.waiting {
		return s.openWaitingStore()
	} else if spec.Log.Kind == LogMemory {
		return s.openMemoryStore()
	}
	if err := spec.resumeRepair(); err != nil {
		return nil, nil, err
	}
	log, snapshots, damage := s.openStore(spec.Log.Repair, logger)
	switch {
	case !errors.Is(damage, persistentlog.ErrDamaged) && errno.Is(damage, syscall.EIO):
		return nil, nil, s.rescueWithoutLog(ctx, o, damage)
	case !errors.Is(damage, persistentlog.ErrDamaged):
		return log, snapshots, damage
	case !spec.Log.Repair && spec.Log.inDatabase():
		return nil, nil, fmt.Errorf("%w. %s", damage, spec.repairAdvice())
	case !spec.Log.Repair:
		return nil, nil, s.rescueWithoutLog(ctx, o, fmt.Errorf("%w. %s. %s", damage, recoverAdvice, spec.repairAdvice()))
	}
	s.logger.Warn("the store is damaged; asking the leader whether it may be replaced", "error", damage)
	var failed error
	if errors.Is(damage, errPartialDamage) {
		failed = spec.refuseHopelessRepair(ctx)
	}
	if failed == nil {
		failed = spec.repairAtStart(ctx, o.Machine)
	}
	if failed == nil {
		s.logger.Warn("the damaged store was replaced; the new store will receive its data from the other servers", "data", string(dir))
		return s.openStore(false, logger)
	}
	_, _, pending, err := dir.PendingRepair()
	switch {
	case pending || err != nil || ctx.Err() != nil:
		// Fail this start: either a part of the store may have been moved, or the start was cancelled. The next start
		// continues the repair.
		return nil, nil, errors.Join(failed, err)
	case errors.Is(damage, errPartialDamage):
		// Keep the damaged store, because the server can still run on it. If entries are missing, the server follows the leader but
		// counts towards no majority. Other damage may have been corrected by hand; if not, the scrubber finds it again.
		s.logger.Error("the damaged store was not replaced", "error", failed)
		if err := dir.ForgetDamage(); err != nil {
			return nil, nil, err
		}
		s.damageInterval = damageRetryInterval
		if !errors.Is(failed, ErrNotRepaired) {
			s.damageInterval = math.MaxInt64 // Never retry: another attempt would fail for the same reason.
		}
		return s.openStore(false, logger)
	case errors.Is(failed, ErrNotRepaired):
		//nolint:errorlint // The error must not match ErrDamaged, which tells a supervisor that a restart is useless.
		failed = fmt.Errorf("%w (%v)", failed, damage)
	default:
		failed = fmt.Errorf("%w; %w", damage, failed)
	}
	if spec.Log.inDatabase() {
		return nil, nil, failed
	}
	return nil, nil, s.rescueWithoutLog(ctx, o, fmt.Errorf("%w. %s", failed, recoverAdvice))
}

const recoverAdvice = "If no majority of the servers can start, keep all data directories: `oarlock recover DATA_DIR...` merges their intact parts"

// repairAdvice says how to repair the store of a stopped server that lacks log.repair.
func (s *Spec) repairAdvice() string {
	const aim = "To replace the store and fetch its data from the other servers: "
	if s.Log.inDatabase() {
		return aim + "set log.repair = true"
	}
	return aim + fmt.Sprintf("oarlock repair %s %d", shell.Word(s.fileName()), s.Self.ID)
}

func hasOwnStorage(machine statemachine.StateMachine) bool {
	_, durable := machine.(statemachine.Durable)
	return durable
}

func (s *Spec) repairAtStart(ctx context.Context, machine statemachine.StateMachine) error {
	switch {
	case hasOwnStorage(machine) && s.Log.inDatabase(): // `oarlock repair` cannot open the application's database.
		return errors.New("the state machine has storage of its own: give the server new state machine storage, " +
			"a new database and a new data directory, " +
			"then call FormatJoining (oar_server_format_joining in C), and replace the member")
	case hasOwnStorage(machine):
		return fmt.Errorf("the state machine has storage of its own, which must be emptied together with the log: "+
			"run `oarlock repair %s %d`, empty that storage, and start the server", shell.Word(s.fileName()), s.Self.ID)
	}
	ctx, cancel := progress.WithTimeout(ctx, repairTimeout)
	defer cancel()
	return s.replaceStore(ctx)
}

// startRepairTasks finishes a pending repair in the background, and watches for new damage.
func (s *Server) startRepairTasks(ctx context.Context, log persistentlog.PersistentLog, machine statemachine.StateMachine) {
	self := s.spec.Self
	damaged, replacement, pending, err := self.Dir.PendingRepair()
	if pending {
		s.tasks.Go(func() {
			s.finishRepair(ctx, raft.Repair{Server: self.ID, Address: self.Address, Old: damaged, New: replacement})
		})
	}
	if err != nil {
		s.SetProblem("repair", err)
	} else if s.reportKeptStore() {
		s.tasks.Go(func() {
			for clock.Sleep(ctx, damageCheckInterval) && s.reportKeptStore() { //nolint:revive // The condition does all the work.
			}
		})
	}
	s.scrubber = startScrubber(log, s.firstIndexes, s.reportScrubDamage)
	if s.spec.Log.Repair && !hasOwnStorage(machine) {
		s.damaged = make(chan struct{})
		s.tasks.Go(func() { s.watchDamage(ctx) })
	}
}

// reportKeptStore sets a problem in the server's status if the damaged store from an earlier repair is still in the data
// directory, and clears it otherwise. It reports whether the problem is set.
func (s *Server) reportKeptStore() bool {
	dir := s.spec.Self.Dir
	kept, problem := dir.KeepsDamagedStore()
	if kept {
		problem = fmt.Errorf("%s holds the damaged store that was replaced: delete it when it is no "+
			"longer needed; until then, the server cannot repair itself again", dir.Damaged())
	}
	s.SetProblem("repair", problem)
	return problem != nil
}

// Damaged returns a channel that is closed when the server should be reopened to repair its store. The channel is nil
// if repairs are off, or if the state machine has its own storage.
func (s *Server) Damaged() <-chan struct{} { return s.damaged }

// watchDamage closes s.damaged when the store is damaged and the cluster can spare this server.
func (s *Server) watchDamage(ctx context.Context) {
	for pause := s.damageInterval; clock.Sleep(ctx, pause); {
		groups := s.Status().Groups
		if s.needsRepair(groups) && s.canBeSpared(ctx, groups) {
			close(s.damaged)
			return
		}
		pause = max(s.damageInterval, time.Duration(len(groups))*damageCheckPerGroup)
	}
}

// needsRepair reports whether the store is damaged or any group has lost data. With several groups, it also records the
// damage that has stopped a replica, because the server itself keeps running in that case.
func (s *Server) needsRepair(groups []server.GroupStatus) bool {
	for _, g := range groups {
		if len(groups) > 1 && errors.Is(g.Fenced, persistentlog.ErrDamaged) && !s.scrubFoundDamage.Load() {
			s.reportScrubDamage(g.Fenced)
		}
	}
	return s.scrubFoundDamage.Load() || slices.ContainsFunc(groups, func(g server.GroupStatus) bool { return g.LostData })
}

// recordDamage tells the next start that the store must be replaced, even if it opens without an error.
func (s *Server) recordDamage(damage error) {
	if err := s.spec.Self.Dir.RecordDamage(damage); err != nil {
		s.logger.Error("cannot record the damage for the next start", "error", err)
	}
}

// reportScrubDamage handles damage in an old entry, which has not stopped the server. A nil error means that the log no
// longer has the damaged entry.
func (s *Server) reportScrubDamage(damage error) {
	if !s.spec.Log.Repair {
		s.reportUnrepairedDamage(damage)
		return
	}
	if damage != nil {
		s.recordDamage(damage)
		s.SetProblem("damage", wire.KindStoreDamaged.Mark(fmt.Errorf("the store is damaged; the server replaces it at its next start: %w", damage)))
		s.scrubFoundDamage.Store(true)
		return
	}
	if s.Err() != nil {
		return // Keep the damage marker: it may describe the failure that stopped the server.
	}
	s.scrubFoundDamage.Store(false)
	err := s.spec.Self.Dir.ForgetDamage()
	if err != nil {
		err = fmt.Errorf("the log is intact again, but the next start replaces the store: %w; remove that file", err)
	}
	s.SetProblem("damage", err)
	s.logger.Warn("the damaged entries were compacted, so the store needs no repair; check the disk", "data", string(s.spec.Self.Dir))
}

// reportUnrepairedDamage is reportScrubDamage for a server without log.repair. It leaves the store alone.
func (s *Server) reportUnrepairedDamage(damage error) {
	if damage != nil {
		damage = fmt.Errorf("an old entry of the log is unreadable: %w. Check the disk, and stop the server while the others have a "+
			"majority. %s", damage, s.spec.repairAdvice())
	}
	s.SetProblem("damage", damage)
}

// firstIndexes returns a number that changes when any group compacts its log.
func (s *Server) firstIndexes() (sum raft.Index) {
	for _, g := range s.Status().Groups {
		sum += g.First
	}
	return sum
}
