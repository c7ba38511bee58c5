package logtest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime/debug"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// TortureStore is the Store that Torture tests. It simulates disk errors, power failures and file corruption.
// Implementations should keep their files in memory, because Torture needs thousands of runs.
type TortureStore interface {
	Store

	// FailCall makes the nth file system call from now fail, counting from 0. If reads is true, only read-only calls
	// are counted; otherwise only writing calls are. The count includes calls made by the next Open.
	FailCall(n int, reads bool)
	// CutPower schedules a power failure before the nth writing call from now. All calls after the power failure fail.
	CutPower(n int, seed uint64)
	// Tripped reports whether the failure scheduled by FailCall or CutPower has occurred.
	Tripped() bool

	// Kill simulates killing the process that has the log open. Everything written so far is kept, and nothing more is
	// written. Kill, LosePower and Closed all cancel any failure scheduled by FailCall or CutPower.
	Kill() error
	// LosePower simulates a power failure. If the failure scheduled by CutPower has already occurred, it uses the state
	// of the disk at that moment. seed determines which unsynced data is lost.
	LosePower(seed uint64) error
	// Closed is called after the log was closed without an error.
	Closed()

	// Copy returns an independent disk with the same contents. It is called only while the log is closed.
	Copy() (TortureStore, error)
	// Files returns the names of all files of the store, always in the same order.
	Files() ([]string, error)
	// HoldsSaves reports whether Save writes to the named file. After a power failure, the log is not required to
	// detect that the end of such a file is missing. It must detect missing data in all other files.
	HoldsSaves(name string) bool
	// Edit durably replaces the content of a file with the result of edit. If that result is nil, Edit removes the file.
	Edit(name string, edit func(content []byte) []byte) error
}

// TortureStats contains statistics from one or more calls to Torture.
type TortureStats struct {
	Runs, Lives, Saves, Opens            int
	Closed, Killed, PowerLost, PowerCuts int // process runs by how they ended; PowerCuts: power lost mid-call
	Failed                               int // calls with an injected failure
	Unfinished, Kept                     int // saves that did not complete, and how many of them were durable
	Damages                              int // damaged copies of the disk that were checked
	Refused, Read                        int // damaged copies detected by Open (Refused), and by a later call (Read)
	Lost                                 int // damage that Load reported with Hard.Lost
	Harmless, Healed                     int // damage with no effect (Harmless), or treated as a torn write after power loss (Healed)
}

// Add adds the counters in o to t.
func (t *TortureStats) Add(o TortureStats) {
	t.Runs, t.Lives, t.Saves, t.Opens = t.Runs+o.Runs, t.Lives+o.Lives, t.Saves+o.Saves, t.Opens+o.Opens
	t.Closed, t.Killed, t.PowerLost, t.PowerCuts = t.Closed+o.Closed, t.Killed+o.Killed, t.PowerLost+o.PowerLost, t.PowerCuts+o.PowerCuts
	t.Failed, t.Unfinished, t.Kept = t.Failed+o.Failed, t.Unfinished+o.Unfinished, t.Kept+o.Kept
	t.Damages, t.Refused, t.Read = t.Damages+o.Damages, t.Refused+o.Refused, t.Read+o.Read
	t.Lost += o.Lost
	t.Harmless, t.Healed = t.Harmless+o.Harmless, t.Healed+o.Healed
}

// String formats all counters on one line.
func (t TortureStats) String() string {
	return fmt.Sprintf("%d runs, %d process runs (%d closed, %d killed, %d lost power, %d of these during a call), "+
		"%d saves (%d unfinished, of which %d kept), %d opens, %d failed calls; %d damaged copies: %d refused, "+
		"%d detected later, %d lost, %d harmless, %d healed", t.Runs, t.Lives, t.Closed, t.Killed,
		t.PowerLost, t.PowerCuts, t.Saves, t.Unfinished, t.Kept, t.Opens, t.Failed, t.Damages, t.Refused, t.Read, t.Lost, t.Harmless, t.Healed)
}

// Torture tests a log with random calls, disk errors, power failures and damaged files, all determined by seed. It
// returns an error as soon as the log violates one of these rules:
//
//   - An undamaged store opens, and each group reflects all completed calls. If a call was interrupted, each group
//     reflects a prefix, possibly empty, of its updates in that call.
//   - Errors match ErrDamaged only if there is damage.
//   - Damage is reported: either Open or a later read returns an error that matches ErrDamaged, or Load sets Hard.Lost
//     for every group, including new ones. The only exceptions are damage that has no effect, and the loss of the last
//     saves after a power failure.
//   - The log still reports the damage after further saves and after reopening.
//   - Nothing panics.
func Torture(factory func() (TortureStore, error), seed uint64) (stats TortureStats, err error) {
	t := &tortureRun{rng: rand.New(rand.NewPCG(seed, 4)), earlierFiles: make(map[string][]byte)}
	t.stats.Runs = 1
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v\n%s", r, debug.Stack())
		}
		stats = t.stats
		if err != nil {
			err = fmt.Errorf("seed %d, process run %d: %w", seed, t.stats.Lives, err)
			if t.disk != nil {
				_ = t.disk.Kill() // Stop the failed run's log, so that it cannot disturb the next run.
			}
		}
	}()
	if t.disk, err = factory(); err != nil {
		return t.stats, err
	}
	t.harness = &harness{store: t.disk, groups: make(map[raft.GroupID]*groupModel)}
	t.markAllDurable()
	heavy := t.rng.IntN(4) == 0
	for range 3 + t.rng.IntN(3) {
		t.stats.Lives++
		t.largeSaves = heavy && t.rng.IntN(2) == 0
		if err := t.runProcess(); err != nil {
			return t.stats, err
		}
		for range t.rng.IntN(4) {
			if err := t.damageCopy(); err != nil {
				return t.stats, err
			}
		}
		if err := t.saveFileVersions(); err != nil {
			return t.stats, err
		}
		if err := t.reopenAndVerify(); err != nil {
			return t.stats, err
		}
	}
	return t.stats, t.finish(nil)
}

// tortureRun is the state of one call to Torture.
type tortureRun struct {
	*harness
	disk       TortureStore
	rng        *rand.Rand
	stats      TortureStats
	largeSaves bool // if true, some saves are large enough to fill the log's files

	powerCutScheduled bool // true if a power failure is scheduled for this process run

	// pastStates holds the groups' state after each save, going back to when the sync marker was last known to be durable.
	// After a power failure combined with damage, the log may revert to any of these states.
	pastStates []map[raft.GroupID]*groupModel
	// powerLost is true from a power failure until the log is opened again. Unsynced updates of the sync marker are
	// then lost.
	powerLost bool
	// pending lists the possible states of each group after a call that did not complete: the state before the call,
	// and the state after each of its updates. A nil model means that the group does not exist.
	pending map[raft.GroupID][]*groupModel

	earlierFiles map[string][]byte // the contents of some files after an earlier process run
}

// markAllDurable records that the log and its sync marker are fully synced.
func (t *tortureRun) markAllDurable() {
	t.pastStates, t.powerLost = t.pastStates[:0], false
	t.recordState()
}

// recordState appends the current state of the groups to pastStates.
func (t *tortureRun) recordState() {
	now := make(map[raft.GroupID]*groupModel)
	for id, m := range t.groups {
		now[id] = m.clone()
	}
	t.pastStates = append(t.pastStates, now)
}

// checkExpectedError returns nil if a call's error is acceptable. Any call may fail after an injected fault, but the
// error must not report damage.
func (t *tortureRun) checkExpectedError(what string, err error) error {
	switch {
	case errors.Is(err, persistentlog.ErrDamaged):
		return fmt.Errorf("%s: damage was reported although nothing is damaged: %w", what, err)
	case !t.disk.Tripped():
		return fmt.Errorf("%s: failed although no fault was injected: %w", what, err)
	}
	return nil
}

// runProcess simulates one process run. It schedules a fault, opens the log if necessary, and makes random calls until
// one fails or the run ends.
func (t *tortureRun) runProcess() error {
	t.powerCutScheduled = false
	switch n := t.rng.IntN(10); {
	case n < 3:
		t.powerCutScheduled = true
		t.disk.CutPower(t.rng.IntN(1+t.rng.IntN(300)), t.rng.Uint64())
	case n < 5:
		t.disk.FailCall(t.rng.IntN(1+t.rng.IntN(200)), false)
	case n < 6:
		t.disk.FailCall(t.rng.IntN(1+t.rng.IntN(60)), true)
	}
	alive := true
	if t.log == nil {
		t.stats.Opens++
		if err := t.open(); err != nil {
			if err := t.checkExpectedError("open", err); err != nil {
				return err
			}
			alive = false
		} else {
			t.powerLost = false // Open has rewritten the sync marker, although perhaps without a sync.
		}
	}
	for steps := 3 + t.rng.IntN(30); alive && steps > 0; steps-- {
		var err error
		if alive, err = t.randomCall(); err != nil {
			return err
		}
	}
	if t.disk.Tripped() && !t.powerCutScheduled {
		t.stats.Failed++
	}
	return t.endProcess()
}

// endProcess ends a process run with a clean Close, a kill or a power failure.
func (t *tortureRun) endProcess() error {
	cut := func() bool { return t.powerCutScheduled && t.disk.Tripped() }
	n := t.rng.IntN(3)
	if n == 0 && t.log != nil {
		err := t.log.Close()
		t.log = nil
		if err != nil {
			if err := t.checkExpectedError("close", err); err != nil {
				return err
			}
		}
		if !t.disk.Tripped() {
			t.disk.Closed()
			t.stats.Closed++
			t.markAllDurable()
			return nil
		}
	}
	t.log = nil
	if n < 2 && !cut() {
		t.stats.Killed++
		return t.disk.Kill()
	}
	t.stats.PowerLost++
	if cut() {
		t.stats.PowerCuts++
	}
	t.powerLost = true
	return t.disk.LosePower(t.rng.Uint64())
}

// randomCall makes one random call. alive is false if the log can no longer be used.
func (t *tortureRun) randomCall() (alive bool, err error) {
	id := raft.GroupID(1 + t.rng.IntN(3))
	switch n := t.rng.IntN(20); {
	case n < 13:
		return t.callSave()
	case n < 15:
		m, ok := t.groups[id]
		if !ok {
			return true, nil
		}
		through := raft.Index(t.rng.Uint64N(uint64(m.snapshot.Index) + 1))
		m.markCompacted(through)
		// Allow the compaction in the latest past state too: a log may write the compaction to disk before the next save, and
		// then lose only that save.
		t.pastStates[len(t.pastStates)-1][id].markCompacted(through)
		if err := t.log.Compact(id, through); err != nil {
			return false, t.checkExpectedError("compact", err)
		}
		return true, nil
	case n < 19:
		return t.callRead(id)
	}
	before := t.currentState(id)
	if err := t.log.Destroy(id); err != nil {
		t.pending = map[raft.GroupID][]*groupModel{id: append(before, nil)}
		return false, t.checkExpectedError("destroy", err)
	}
	if t.powerCutScheduled && t.disk.Tripped() {
		t.pending = map[raft.GroupID][]*groupModel{id: append(before, nil)}
		return false, nil
	}
	delete(t.groups, id)
	t.recordState()
	return true, nil
}

func (t *tortureRun) callSave() (alive bool, err error) {
	updates := t.harness.randomUpdates(t.rng)
	if t.largeSaves && t.rng.IntN(3) == 0 {
		id := raft.GroupID(1 + t.rng.IntN(3))
		term := max(t.modelOf(id).lastTerm(), 1)
		// The save has about 120 KB, or sometimes 1 MB, for which a log may use a different code path.
		n := 40_000 << (t.rng.IntN(5) / 4 * 3)
		updates = []persistentlog.Update{t.builderAtEnd(id).Commands(term, n).Commands(term, n/2, n/2).Commands(term, n).Update()}
	}
	for _, u := range updates {
		t.trackBlocks(u.Blocks)
	}
	err = t.log.Save(updates)
	// Count the save as acknowledged only if the power did not fail during it. A real caller would not have seen the result
	// then, even if Save returned nil.
	if err == nil && !(t.powerCutScheduled && t.disk.Tripped()) {
		t.applyToModels(updates)
		t.recordState()
		t.stats.Saves++
		return true, nil
	}
	t.stats.Unfinished++
	t.pending = make(map[raft.GroupID][]*groupModel)
	for _, u := range updates {
		states := t.pending[u.Group]
		if states == nil {
			states = t.currentState(u.Group)
		}
		m := newGroupModel()
		if last := states[len(states)-1]; last != nil {
			m = last.clone()
		}
		m.apply(u)
		t.pending[u.Group] = append(states, m)
	}
	if err == nil {
		return false, nil
	}
	return false, t.checkExpectedError("save", err)
}

// callRead reads a group's state and some of its entries. The log must stay usable after a failed read.
func (t *tortureRun) callRead(id raft.GroupID) (alive bool, err error) {
	m := t.modelOf(id)
	state, err := t.log.Load(id)
	if err != nil {
		return true, t.checkExpectedError("load", err)
	}
	if err := m.checkState(state); err != nil {
		return false, fmt.Errorf("group %d: load: %w", id, err)
	}
	if state.First == state.Next {
		return true, nil
	}
	from := state.First + raft.Index(t.rng.Uint64N(uint64(state.Next-state.First)))
	to := from + 1 + raft.Index(t.rng.Uint64N(uint64(state.Next-from)))
	limit := t.rng.IntN(5000)
	blocks, err := t.log.Blocks(id, from, to, limit)
	if err != nil {
		return true, t.checkExpectedError("blocks", err)
	}
	if err := t.checkRead(id, m, blocks, from, to, limit); err != nil {
		return false, fmt.Errorf("group %d: blocks: %w", id, err)
	}
	t.trackBlocks(blocks)
	return true, nil
}

// reopenAndVerify opens the undamaged disk after a process run, and determines how much of the unfinished save took
// effect.
func (t *tortureRun) reopenAndVerify() error {
	t.stats.Opens++
	if err := t.open(); err != nil {
		return fmt.Errorf("the log does not open, although nothing is damaged: %w", err)
	}
	t.powerLost = false
	chosen, noticed, err := t.matchStates(t.possibleStates())
	if err != nil {
		return err
	}
	if noticed != nil {
		return fmt.Errorf("the log reports damage, although nothing is damaged: %w", noticed)
	}
	kept := false
	for id := range t.pending {
		before, after := t.groups[id], chosen[id]
		if before != nil {
			before = before.clone()
			before.markReopened()
		}
		kept = kept || (before == nil) != (after == nil) || before != nil && t.verifyGroup(id, before) != nil
	}
	if kept {
		t.stats.Kept++
	} else {
		t.pastStates = t.pastStates[:len(t.pastStates)-1] // The state is unchanged, so do not record it twice.
	}
	t.groups, t.pending = chosen, nil
	t.recordState()
	switch t.rng.IntN(4) {
	case 0:
		t.log = nil
		return t.disk.Kill()
	case 1:
		err := t.log.Close()
		t.log = nil
		if err != nil {
			return fmt.Errorf("close: %w", err)
		}
		t.disk.Closed()
		t.markAllDurable()
	}
	return nil
}

// currentState returns a list of possible states that contains only the group's current state.
func (t *tortureRun) currentState(id raft.GroupID) []*groupModel {
	if m, ok := t.groups[id]; ok {
		return []*groupModel{m.clone()}
	}
	return []*groupModel{nil}
}

// possibleStates returns the states that each group may have now: several after an unfinished save, and otherwise one.
func (t *tortureRun) possibleStates() map[raft.GroupID][]*groupModel {
	all := make(map[raft.GroupID][]*groupModel)
	for id := raft.GroupID(1); id <= 3; id++ {
		if all[id] = t.pending[id]; all[id] == nil {
			all[id] = t.currentState(id)
		}
	}
	return all
}

// exactlyStates returns the argument for matchStates that allows each group only one state: its model in groups.
func exactlyStates(groups map[raft.GroupID]*groupModel) map[raft.GroupID][]*groupModel {
	all := make(map[raft.GroupID][]*groupModel)
	for id := raft.GroupID(1); id <= 3; id++ {
		all[id] = []*groupModel{groups[id]}
	}
	return all
}

// matchStates determines which of the possible states each group has. A group that reports damage matches any state, and
// its error is returned in the result named noticed.
func (s *harness) matchStates(options map[raft.GroupID][]*groupModel) (chosen map[raft.GroupID]*groupModel, noticed, err error) {
	ids, err := s.log.Groups()
	if errors.Is(err, persistentlog.ErrDamaged) {
		return nil, err, nil
	}
	if err != nil {
		return nil, nil, fmt.Errorf("groups: %w", err)
	}
	found := make(map[raft.GroupID]bool)
	for _, id := range ids {
		found[id] = true
	}
	chosen = make(map[raft.GroupID]*groupModel)
	for id, states := range options {
		m, saw, err := s.matchGroup(id, found[id], states)
		if err != nil {
			return nil, nil, fmt.Errorf("group %d: %w", id, err)
		}
		if saw != nil {
			noticed = saw
		}
		if m != nil {
			chosen[id] = m
		}
		delete(found, id)
	}
	for id := range found {
		return nil, nil, fmt.Errorf("the log lists group %d, which was never saved", id)
	}
	return chosen, noticed, nil
}

func (s *harness) matchGroup(id raft.GroupID, there bool, states []*groupModel) (m *groupModel, noticed, err error) {
	var errs []error
	for _, m := range states {
		if m == nil || !there {
			if m == nil && !there {
				return nil, nil, nil
			}
			errs = append(errs, fmt.Errorf("group exists: got %t, want %t", there, m != nil))
			continue
		}
		m = m.clone()
		m.markReopened()
		err := s.verifyGroup(id, m)
		if err == nil {
			return m, nil, nil
		}
		if errors.Is(err, persistentlog.ErrDamaged) {
			return m, err, nil
		}
		errs = append(errs, err)
	}
	return nil, nil, errors.Join(errs...)
}
