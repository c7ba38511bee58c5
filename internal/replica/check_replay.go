package replica

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// replayChecks stores the state hashes of the latest checks, and compares them when a later process run executes the same
// entries. Comparing replicas is not enough: after a rolling restart, all of them have the same wrong state
// (design/upgrades.md#replays).
type replayChecks struct {
	basePart
	enabled bool
	record  wire.ReplayRecord
	peers   peerReplay
	heir    heirCheck
	rows    rowProof
	early   earlyWriteCheck
	panics  panicCheck

	hasBegun  bool             // the state has been restored once
	pending   []wire.CheckHash // the stored hashes that this run has yet to compare, oldest first
	queued    int              // how many of the pending hashes have a job
	agreed    raft.Index       // the restored snapshot, or the latest hash that was equal
	replayEnd raft.Index       // the last entry that an earlier run may have executed
	writing   bool
	writeAt   time.Duration             // when to write the changed record; raft.Never if it is unchanged
	onWritten []func(now time.Duration) // called after the next write
}

const (
	// checkHashesRecord is the name of the local record that holds a wire.ReplayRecord.
	checkHashesRecord = "check_hashes"
	// The record has up to checkHashesMax hashes, which narrow down the entries that differ. It has fewer if computing them
	// would delay a start by more than replayHashTimeMax.
	checkHashesMax    = 8
	replayHashTimeMax = 100 * time.Millisecond
	// hashRecordGap is the time between two automatic writes of such records, in all groups of a server.
	hashRecordGap = 100 * time.Millisecond
)

func (c *replayChecks) load(stored *raft.State) error {
	r := c.r
	c.writeAt, c.peers.r, c.rows.r = raft.Never, r, r
	c.panics.r, c.heir.r = r, r
	// Without a declared version or a schema, the next build may hash the same state differently.
	hasStableHash := r.checks.hasHasher && r.applier.Program().Declared()
	canStoreHashes := r.group.CheckInterval >= 0 && r.shared.records() != nil
	c.enabled = hasStableHash && canStoreHashes && !r.applier.Durable()
	c.early = earlyWriteCheck{r: r, enabled: c.enabled && r.applier.Program().HasTables}
	if !c.enabled && !r.inspection.isLayer {
		return nil
	}
	err := r.readRecord(checkHashesRecord, &c.record)
	if err != nil {
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the replayed entries are not compared with earlier checks: %w", err)})
	}
	if err != nil || c.record.Store != r.checks.self.Store {
		c.record = wire.ReplayRecord{Store: r.checks.self.Store}
	}
	c.replayEnd = cmp.Or(c.record.Closed, max(stored.Next, 1)-1)
	if c.record.PendingBuild != r.checks.build {
		c.setPending(0, 0)
	}
	r.applier.SetReplayEnd(c.lastOfOtherBuilds())
	c.setClosed(0)
	c.placeBuild()
	c.listFindings()
	return nil
}

// setClosed changes wire.ReplayRecord.Closed, and schedules its write.
func (c *replayChecks) setClosed(index raft.Index) {
	if c.record.Closed != index {
		c.record.Closed, c.writeAt = index, 0
	}
}

// setPending changes wire.ReplayRecord.PendingBuild and PendingAfter, and schedules their write.
func (c *replayChecks) setPending(build uint64, after raft.Index) {
	if c.record.PendingBuild != build {
		c.record.PendingBuild, c.record.PendingAfter, c.writeAt = build, after, 0
		c.record.EarlyDoubt, c.record.EarlyDiffers, c.record.EarlyConfirmed = 0, false, 0
		c.record.EarlyTimersDismissed = false
	}
}

// lastOfOtherBuilds returns the last entry that another build may have executed on this server.
func (c *replayChecks) lastOfOtherBuilds() raft.Index {
	return cmp.Or(c.record.PendingAfter, c.replayEnd)
}

// listFindings updates the problems that the record holds.
func (c *replayChecks) listFindings() {
	var lost, lacked, lostWrites, backupWrites error
	if c.record.LostWrites {
		lostWrites = errEarlyWriteLost
	}
	if c.record.BackupWrites {
		backupWrites = errEarlyWriteInBackup
	}
	if fields := c.record.LostFields; fields != "" {
		lost = fmt.Errorf("this server has lost %s, which a program dropped, because the log's size or a repair required a snapshot; "+
			"finish that release, or %s; %s", fields, repairAdvice, dismissAdvice)
	}
	if fields := c.record.BackupFields; fields != "" {
		lacked = fmt.Errorf("%w; %s", lackedByProgramError(fields), dismissAdvice)
	}
	c.r.checks.reportProblem("replay", c.problem())
	c.r.checks.reportProblem("lost", lost)
	c.r.checks.reportProblem("backup", lacked)
	c.r.checks.reportProblem("lost writes", lostWrites)
	c.r.checks.reportProblem("writes of a backup", backupWrites)
}

// changeFindings changes the record, lists its problems, and schedules its write.
func (c *replayChecks) changeFindings(change func(*wire.ReplayRecord)) {
	change(&c.record)
	c.writeAt = 0
	c.listFindings()
}

// reportBackup reports where the state after a backup's entries depends on this program. Only a dropped field and a refused
// write are listed problems, because the other gaps are common and usually harmless.
func (c *replayChecks) reportBackup(gaps apply.Gaps) {
	if gaps.EarlyWrites {
		c.changeFindings(func(f *wire.ReplayRecord) { f.BackupWrites = true })
	}
	if len(gaps.Dropped) > 0 {
		c.changeFindings(func(f *wire.ReplayRecord) { f.BackupFields = strings.Join(gaps.Dropped, ", ") })
	} else if gaps.LackedItem != "" {
		c.r.emitEvent(Event{Kind: EventProblem, Err: lackedByProgramError(gaps.LackedItem)})
	}
	if gaps.MaybeNotEmpty {
		c.r.checks.reportNote("emptied", wire.NoteMaybeNotEmpty+" before a backup's entries; "+
			"if Restore keeps old data, the state is wrong: restore the backup to a new cluster; "+dismissAdvice)
	}
	if gaps.Panics {
		c.r.checks.reportNote("panics of a backup", "this program has hit a bug in a backup's entries, and has undone them, so the "+
			"restored state is wrong if the original program completed them; "+restoreAdvice+"; "+dismissAdvice)
	}
	if gaps.InitialValues {
		c.r.emitEvent(Event{Kind: EventProblem, Err: errors.New("the backup's entries take initial values from this program, so the " +
			"restored state is wrong if those values have changed; " + restoreAdvice)})
	}
}

func lackedByProgramError(what string) error {
	return fmt.Errorf("a backup's entries were executed by a program that lacks %q, so the restored state is wrong if it "+
		"depended on that; %s", what, restoreAdvice)
}

// restart selects the hashes to compare after a restore. The hashes do not describe a state from another server.
func (c *replayChecks) restart(j *RestoreJob) {
	c.pending, c.queued, c.agreed = nil, 0, j.restoredIndex
	c.rows, c.hasBegun = rowProof{r: c.r}, true
	if !j.atStartup {
		c.trustSnapshot() // A stopped leader sends none.
		c.peers.end(peersNotNeeded)
		c.endInheritance()
		c.forget(func(wire.CheckHash) bool { return true })
	} else if c.enabled {
		c.peers.begin(j.restoredIndex)
	}
	for _, h := range c.record.Hashes {
		if c.enabled && h.Index > j.restoredIndex {
			c.pending = append(c.pending, h)
		}
	}
}

// applyLimit lowers the end of the next apply job, so that the job ends at the next stored hash.
func (c *replayChecks) applyLimit(limit raft.Index) raft.Index {
	limit = c.early.applyLimit(limit)
	if c.queued < len(c.pending) {
		return min(limit, c.pending[c.queued].Index+1)
	}
	return limit
}

// dispatch queues a comparison if a stored hash belongs to the last entry that was passed to the apply queue.
func (c *replayChecks) dispatch() {
	if c.queued < len(c.pending) && c.pending[c.queued].Index+1 == c.r.nextToApply {
		c.queued++
		c.r.hashes.addObserveJob(true, hashOnRequest, c.compare)
	}
}

func (c *replayChecks) compare(_ time.Duration, o apply.Observation) {
	if c.queued == 0 {
		return // An earlier hash has differed.
	}
	want, got := c.pending[0], c.hashOf(o)
	c.pending, c.queued = c.pending[1:], c.queued-1
	// Two builds may hash the same state differently, unless a schema or a declared version defines both hashes.
	areBothDeclared := got.Declared && want.Declared
	hashesAlike := got.Build == want.Build || areBothDeclared
	// A program that lacks a part of the active schema can still compare the fields that it has.
	hasChangedField := func() bool { return want.Declared && compare.FieldsDiffer(got.Fields, want.Fields) }
	conclusive := hashesAlike || hasChangedField()
	if got.Index == want.Index && fieldsAgree(got.Fields, want.Fields) {
		c.rows.agreed = want.Index
	}
	isEqual := o.Hashed && got.Index == want.Index && got.State == want.State
	if isEqual && c.early.doubted(o.EarlyWrites) != 0 { // No build stores the hash of a state that is in doubt.
		c.early.confirm(want.Index)
	}
	switch {
	case !o.Hashed || got.Index != want.Index:
	case got.State != want.State && !conclusive: // An equal hash confirms the entries, however it was computed.
	case compare.DifferOnlyInEncodedValues(got, want):
		c.r.guard.reportEncodedValues()
		c.confirm(want)
	case got.State != want.State:
		c.recordDifference(got, want)
	case hashesAlike && compare.AttributesDiffer(got.Attributes, want.Attributes):
		c.r.checks.reportProblem("replayed attributes", fmt.Errorf("this server differs from its previous run: %s; %s",
			attributesAdvice, dismissAdvice))
	default:
		c.confirm(want)
		c.compareHidden(got, want)
	}
}

// confirm records that the replay has given a stored hash.
func (c *replayChecks) confirm(h wire.CheckHash) {
	c.agreed = h.Index
	if c.isEarlierBuild(h.Build) {
		c.peers.confirmed = h.Index
		c.inherit(h.Index)
	}
}

// recordDifference handles a replay that has not given a stored hash.
func (c *replayChecks) recordDifference(got, want wire.CheckHash) {
	d := wire.ReplayDifference{First: c.agreed + 1, Last: want.Index, Build: want.Build, PreviousBuild: got.Build}
	if c.isEarlierBuild(want.Build) {
		d.PreviousBuild, d.Proven = want.Build, compare.Proves(got, want) && c.r.guard.acceptsProof()
		c.rejectProgram(d)
		if got.Plain != 0 && !d.Proven {
			return // A later hash may still give the proof.
		}
	} else if !c.stopsReplica() { // The hash is this build's own, or that of a build from which it has gone back.
		d.Saved = c.record.Difference.Saved
		c.forget(func(h wire.CheckHash) bool { return h.Build == want.Build && h.Build != got.Build })
		c.changeFindings(func(f *wire.ReplayRecord) { f.Difference = d })
	}
	c.pending, c.queued = nil, 0
}

// fieldsAgree reports whether both programs have hashed fields, and none of those differs.
func fieldsAgree(a, b map[string]uint64) bool {
	return len(a) > 0 && len(b) > 0 && !compare.FieldsDiffer(a, b)
}

func (c *replayChecks) hashOf(o apply.Observation) wire.CheckHash {
	return wire.CheckHash{
		Index: o.Index, Build: c.r.checks.build, Declared: o.Declared, State: o.Hash, Attributes: o.AttributeHash, Fields: o.FieldHashes,
		Hidden: o.Hidden, Plain: o.Plain,
	}
}

// rejectsProgram reports whether the running build executes entries differently from an earlier build.
func (c *replayChecks) rejectsProgram() bool {
	d := &c.record.Difference
	return d.Build != d.PreviousBuild && d.Build == c.r.checks.build
}

// doubtsProgram reports whether the running build differs from an earlier one, or has yet to be compared with it.
func (c *replayChecks) doubtsProgram() bool {
	return c.rejectsProgram() || c.stopsReplica() || c.isComparing() || c.rows.isMissing() || c.panics.isInDoubt()
}

// isComparing reports whether the running build has yet to be compared with an earlier one.
func (c *replayChecks) isComparing() bool {
	isOfOtherBuild := func(h wire.CheckHash) bool { return h.Build != c.r.checks.build }
	return !c.rejectsProgram() && (c.peers.isPending() || slices.ContainsFunc(c.pending, isOfOtherBuild))
}

// dismiss ends the reports about the entries up to index. It forgets the hashes that have differed, or the next start would
// report them again.
func (c *replayChecks) dismiss(index raft.Index) {
	c.r.checks.setProblem("replayed attributes", nil)
	c.dismissHidden()
	c.r.checks.reportNote("emptied", "")
	c.r.checks.reportNote(encodedValuesNote, "")
	if c.rejectsProgram() || c.peers.isProven || c.early.hasDiffered() { // The next check would find the same difference.
		c.changeFindings(func(f *wire.ReplayRecord) { f.Dismissed = c.r.checks.build })
	}
	c.peers.end(peersNotNeeded)
	c.endInheritance()
	switch record := &c.record; {
	case record.Difference.Last != 0:
		c.changeFindings(func(f *wire.ReplayRecord) {
			*f = wire.ReplayRecord{Store: f.Store, Builds: f.Builds, Dismissed: f.Dismissed}
		})
	case record.LostFields != "", record.BackupFields != "", record.LostWrites, record.BackupWrites:
		c.changeFindings(func(f *wire.ReplayRecord) {
			f.LostFields, f.BackupFields, f.LostWrites, f.BackupWrites = "", "", false, false
		})
	}
	c.early.dismiss(index)
	c.panics.dismiss(index)
	c.r.checks.reportNote("panics of a backup", "")
}

// add records the hash of a check. After a difference it records nothing, so that a corrected program is compared with
// the original hashes.
func (c *replayChecks) add(now time.Duration, o apply.Observation) {
	hashes, h := c.record.Hashes, c.hashOf(o)
	isNewest := len(hashes) == 0 || hashes[len(hashes)-1].Index < h.Index // A replay needs the hashes in the order of the log.
	if !c.enabled || !o.Hashed || c.rejectsProgram() || c.stopsReplica() || !isNewest {
		return
	}
	if c.peers.isPending() || c.rows.isMissing() || c.panics.isInDoubt() || c.early.withholds(o.EarlyWrites) {
		c.peers.held = o
		return
	}
	keep := min(len(hashes), checkHashesMax-1, int(replayHashTimeMax/c.r.hashes.cost))
	c.record.Hashes = append(slices.Delete(hashes, 0, len(hashes)-keep), h)
	c.recordBuild(now)
}

// addHeld records the hash that add has held back, if it belongs to the check at index.
func (c *replayChecks) addHeld(index raft.Index) {
	if held := c.peers.held; held.Index == index {
		c.peers.held = apply.Observation{}
		c.add(c.r.now, held)
	}
}

// withdrawBuild removes this build and its hashes from the record, so that the next build is not compared with it.
func (c *replayChecks) withdrawBuild() {
	build := c.r.checks.build
	c.forget(func(h wire.CheckHash) bool { return h.Build == build })
	if c.record.Build == build {
		c.record.Build, c.writeAt = 0, 0
		if c.peers.previous != build {
			c.record.Build = c.peers.previous
		}
	}
}

// recordBuild marks the record as this build's, and schedules its write.
func (c *replayChecks) recordBuild(now time.Duration) {
	hasTables := c.r.applier.Program().HasTables
	if hasTables && !c.record.HasTables && c.record.Build != 0 {
		c.writeAt = 0 // With many groups, a move into the first table could otherwise precede this write.
	}
	c.record.Build, c.record.HasTables = c.r.checks.build, hasTables
	c.writeSoon(now)
}

// writeSoon schedules a write of the record that is not urgent.
func (c *replayChecks) writeSoon(now time.Duration) {
	if c.writeAt == raft.Never {
		c.writeAt = c.r.shared.reserveHashRecord(now)
	}
}

// reserveHashRecord returns the next time at which a group may write its hashes. Thousands of groups would otherwise keep
// the disk busy with syncs.
func (s *Shared) reserveHashRecord(now time.Duration) time.Duration {
	return reserveTime(&s.hashRecordAt, now, hashRecordGap)
}

func (c *replayChecks) forget(obsolete func(wire.CheckHash) bool) {
	if slices.ContainsFunc(c.record.Hashes, obsolete) {
		c.record.Hashes, c.writeAt = slices.DeleteFunc(c.record.Hashes, obsolete), 0
	}
}

// flush writes the record without delay if it has changed, and calls finish when no change is left to write.
func (c *replayChecks) flush(now time.Duration, finish func(now time.Duration)) {
	if c.writeAt == raft.Never && !c.writing {
		finish(now)
		return
	}
	c.writeAt, c.onWritten = 0, append(c.onWritten, finish)
}

// forgetDiverged forgets the hashes of a state that differs from other replicas of the same build, because a restart
// that repairs this state is no fault. With several builds, the hashes stay: the majority may run a faulty release.
func (c *replayChecks) forgetDiverged() {
	build := c.r.checks.build
	for _, d := range c.r.quarantine.differences {
		reports := c.r.checks.lastHashed.reports
		oneBuild := len(reports) > 0 && !slices.ContainsFunc(reports, func(one wire.CheckReport) bool { return one.Build != build })
		if oneBuild && d.Kind == wire.DifferenceState && slices.Contains(d.Servers, c.r.checks.self.Server) {
			c.forget(func(h wire.CheckHash) bool { return h.Build == build && h.Index >= d.First })
		}
	}
}

// turn writes the record when that is due.
func (c *replayChecks) turn(now time.Duration) {
	r := c.r
	c.forgetDiverged()
	c.peers.turn(now)
	c.heir.turn(now)
	c.early.turn(now)
	c.panics.turn(now)
	isUnrecorded := c.enabled && c.record.Build != r.checks.build && r.restored && r.applier.Commands() > 0
	if isUnrecorded && !c.doubtsProgram() && !c.early.withholds(c.early.writes()) {
		c.recordBuild(now) // The next build must notice the change even if this run never hashes its state.
	}
	if c.writing || now < c.writeAt {
		return
	}
	waiting := c.onWritten
	c.writing, c.writeAt, c.onWritten = true, raft.Never, nil
	r.addRecordJob(LaneFill, checkHashesRecord, c.record, func(now time.Duration, err error) {
		c.writing = false
		r.checks.reportFailure("hashes", "the state hashes cannot be stored, so a restart would not compare the latest entries", err)
		if err != nil {
			c.writeAt = min(c.writeAt, now+checkResendMax)
		}
		for _, finish := range waiting {
			finish(now)
		}
	})
}

func (c *replayChecks) deadline() time.Duration {
	askAt := min(c.peers.deadline(), c.heir.deadline(), c.early.deadline(), c.panics.deadline())
	if c.writing {
		return askAt
	}
	return min(c.writeAt, askAt)
}

func (c *replayChecks) addStatus(st *GroupStatus) {
	st.Checks.ReplayPending = len(c.pending) > 0 || c.peers.isPending() || c.heir.isAwaited() || c.early.isPending()
	st.Checks.ReplayUnchecked = c.peers.unchecked()
	if problem := cmp.Or(c.early.problem(), c.panics.problem()); problem != nil {
		st.Checks.ReplayDiffers = problem.Error()
	} else if c.rejectsProgram() || c.stopsReplica() {
		st.Checks.ReplayDiffers = c.problem().Error()
	}
}
