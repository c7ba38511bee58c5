package replica

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/seal"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// sealFindings stops the replica or puts it in doubt, and says why (design/upgrades.md#doubt). The quarantine refuses the requests.
type sealFindings struct {
	basePart
	record  sealRecord
	refusal error // why the replica is stopped, or nil
	listed  error // the doubt in the status, or nil

	restored     raft.Index        // the index of the state with which the replica has started
	writes       apply.EarlyWrites // after the last finished job
	lastOld      raft.Index        // the last entry from before this process that has run the application's code
	lastOldWrite raft.Index        // the last such entry with an early write
	unconfirmed  string            // describes the replayed entries that a seal has defined, or is empty

	isWriting bool
	writeAt   time.Duration // when to write the changed record; raft.Never if it is unchanged
	onWritten []func()      // called after the next write
}

// sealRecordName is the name of the local record that holds a sealRecord.
const sealRecordName = "seals"

// sealRecord is what a replay cannot find again. A healthy replica at level 4 writes none.
type sealRecord struct {
	Store    raft.StoreID      `msgpack:"store"` // any other store ignores the record
	Finding  finding           `msgpack:"finding"`
	Accepted uint64            `msgpack:"accepted,omitempty"` // the build whose doubts an operator has dismissed
	Reports  map[string]string `msgpack:"reports,omitempty"`  // the problems that only a dismissal ends, by topic
	Trusted  uint64            `msgpack:"trusted,omitempty"`  // the trusted build below level 4
}

// A finding is a difference from the right state. Without the record, a restart would serve that state until the next seal.
type finding struct {
	Kind  findingKind `msgpack:"kind"`
	Build uint64      `msgpack:"build"` // the start of another build ends the finding, unless this is zero
	Index raft.Index  `msgpack:"index"` // so does an equal seal at this index or later
	Text  string      `msgpack:"text"`
	// TextKind is the kind of Text, if it has one.
	TextKind wire.Kind `msgpack:"text_kind,omitempty"`
}

func (f finding) problem() error { return f.TextKind.Mark(errors.New(f.Text)) }

// findingKind is stored. Zero means that there is no finding.
type findingKind uint8

const (
	findingDoubt   findingKind = 1 // the replica serves
	findingProgram findingKind = 2 // an untrusted build has computed another state
	findingState   findingKind = 3 // the state differs, although the replica was sure of it
)

// untilDismissal is the Index of a finding that no seal ends.
const untilDismissal = ^raft.Index(0)

// The topics of sealRecord.Reports.
const (
	reportLostFields   = "lost"
	reportForced       = "forced snapshot"
	reportServed       = "served"
	reportBackupFields = "backup"
	reportBackupWrites = "writes of a backup"
)

const (
	dismissAdvice = "`oarlock verify --dismiss` accepts the current state and ends this report"
	repairAdvice  = "start the previous program and get the state from an intact leader (`oarlock state replace`) or an earlier backup"
	restoreAdvice = "in that case, restore the backup to a new cluster with the program that wrote the entries"
	versionAdvice = "start the previous program again, and make the change in a new version"
)

func (f *sealFindings) attach(r *Replica) { f.r, f.writeAt = r, raft.Never }

func (f *sealFindings) load(*raft.State) error {
	r := f.r
	if r.witness.on || !r.applier.Program().Declared() {
		return nil
	}
	err := r.readRecord(sealRecordName, &f.record)
	if err != nil {
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the findings of earlier seals are lost: %w", err)})
	}
	if err != nil || f.record.Store != r.checks.self.Store {
		f.record = sealRecord{}
	}
	for _, topic := range slices.Sorted(maps.Keys(f.record.Reports)) {
		f.listReport(topic)
	}
	switch found := f.record.Finding; {
	case found.Kind == 0:
	case found.Build == 0 || found.Build == r.checks.build:
		f.show(found)
	default:
		f.set(finding{})
	}
	return nil
}

func (f *sealFindings) hasFinding() bool { return f.record.Finding.Kind != 0 }

func (f *sealFindings) isAccepted() bool { return f.record.Accepted == f.r.checks.build }

// isInDoubt reports whether the state may be wrong, so that it must decide no seal and enter no snapshot.
func (f *sealFindings) isInDoubt() bool { return f.hasFinding() || f.doubt() != nil }

// trust stores the trusted build of a group below level 4.
func (f *sealFindings) trust(build uint64) {
	if f.record.Trusted != build {
		f.record.Trusted, f.writeAt = build, 0
	}
}

// inherit takes over the record of 0.11.0. A finding there counts unless this replica has settled the entries up to its index.
func (f *sealFindings) inherit(old *oldRecord, settled, snapshot raft.Index) {
	if f.record.Store != old.Store {
		old.passReportsTo(f)
	}
	f.record.Trusted = cmp.Or(f.record.Trusted, old.Build)
	// Unless it is in the snapshot, a finding has frozen the pointer. So a later snapshot shows that it has ended.
	if found := old.finding(); found.Index > settled && (old.Difference.Saved || found.Index > snapshot) && !f.hasFinding() {
		f.show(found)
	}
}

// rejectedBuild returns wire.CheckReport.Rejected.
func (f *sealFindings) rejectedBuild() uint64 {
	if f.refusal == nil || f.record.Finding.Kind != findingProgram {
		return 0
	}
	return f.r.checks.build
}

// set replaces the finding, and schedules its write.
func (f *sealFindings) set(found finding) {
	f.writeAt = 0
	f.show(found)
}

// show acts on a finding. A replica that an operator has released serves, and its state becomes the next seal.
func (f *sealFindings) show(found finding) {
	r, wasStopped := f.r, f.refusal != nil
	f.record.Finding, f.refusal = found, nil
	var problem error
	if found.Kind != 0 {
		problem = found.problem()
	}
	if found.Kind > findingDoubt && !r.quarantine.findings.Released {
		f.refusal = fmt.Errorf("%w: %w", wire.ErrQuarantined, problem)
	}
	r.checks.reportProblem("replay", problem)
	f.listReport(reportServed)
	r.quarantine.updateRefusal()
	switch {
	case f.refusal != nil && !wasStopped:
		r.emitEvent(Event{Kind: EventQuarantine, Index: min(found.Index, r.commit), Err: f.refusal})
	case wasStopped && r.quarantine.refusal == nil:
		r.emitEvent(Event{Kind: EventQuarantine})
	}
}

// report stores a problem until a dismissal, or ends it if text is empty.
func (f *sealFindings) report(topic, text string) {
	if f.record.Reports[topic] == text {
		return
	}
	if f.record.Reports == nil {
		f.record.Reports = map[string]string{}
	}
	f.record.Reports[topic], f.writeAt = text, 0
	if text == "" {
		delete(f.record.Reports, topic)
	}
	f.listReport(topic)
}

func (f *sealFindings) listReport(topic string) {
	var problem error
	isPremature := topic == reportServed && f.hasFinding() // The finding has the next step.
	if text := f.record.Reports[topic]; text != "" && !isPremature {
		problem = errors.New(text + "; " + dismissAdvice)
	}
	f.r.checks.reportProblem(topic, problem)
}

// restart follows a restore. A state from another server ends a finding, because a stopped leader sends none.
func (f *sealFindings) restart(j *RestoreJob) {
	f.writes, f.lastOld, f.lastOldWrite = apply.EarlyWrites{}, 0, 0
	if j.atStartup {
		f.restored = j.restoredIndex
	} else if f.hasFinding() && f.record.Finding.Index != untilDismissal {
		f.set(finding{})
	}
}

// noteExecuted follows an apply job that began at the entry from.
func (f *sealFindings) noteExecuted(from, changed raft.Index, writes apply.EarlyWrites) {
	f.writes = writes
	if from > f.r.seals.oldEnd() {
		return
	}
	if changed >= from {
		f.lastOld = changed
	}
	if writes.Last >= from {
		f.lastOldWrite = writes.Last
	}
}

// noteProven ends the finding after an equal seal or a rollback.
func (f *sealFindings) noteProven() {
	own := f.r.seals.own
	if f.hasFinding() && own.Verdict == seal.Equal && own.Proven >= f.record.Finding.Index && own.Proven > f.restored {
		f.set(finding{})
	}
}

// notePassed acts on the comparison with a seal.
func (f *sealFindings) notePassed(p *apply.PassedSeal) {
	r, right := f.r, &p.Seal.Hash
	isReplayed := right.Index <= r.seals.storedEnd
	switch {
	case p.Verdict == seal.Equal:
		f.noteEqual(p, isReplayed)
	case r.seals.own.Verdict != seal.Equal:
		f.noteDifference(p)
	case isReplayed && !f.isDismissed(right.Index):
		r.checks.reportProblem("replayed state", fmt.Errorf("after a restart, the same program executed entries %d to %d differently: its commands "+
			"or its initial state depend on something outside the log, or its snapshot is incomplete; %s", p.First, right.Index, dismissAdvice))
	}
}

// isDismissed reports whether a dismissal covers a check. Its seal stays in the log, so each replay would report it again.
func (f *sealFindings) isDismissed(check raft.Index) bool {
	return check <= f.r.quarantine.findings.Dismissed
}

func (f *sealFindings) noteEqual(p *apply.PassedSeal, isReplayed bool) {
	r, own, right := f.r, &p.Own, &p.Seal.Hash
	if p.Seal.Forced {
		r.quarantine.noteChosen(right.Index, isReplayed)
		if f.hasFinding() && f.record.Finding.Index <= right.Index {
			f.set(finding{})
		}
	}
	if own.Declared && right.Declared && own.State != right.State && own.Plain != 0 && !f.isAccepted() {
		r.checks.reportNote("encoded values", "values of a type that encodes itself have other hashes than in the previous program; "+
			"that is harmless if only the type's private fields have changed; otherwise start the previous program; "+dismissAdvice)
	}
	if last := min(f.lastOld, r.seals.storedEnd); last > p.Seal.Confirmed && right.Index >= r.seals.oldEnd() && !p.WasSure {
		f.setUnconfirmed(fmt.Sprintf("a new program has executed entries %d to %d, and neither a seal nor a server with the previous "+
			"program has confirmed the result", p.Seal.Confirmed+1, last))
	}
	if f.lastOld <= right.Index { // The batch of an old seal may have executed later entries.
		f.lastOld = 0
	}
	if !isReplayed || own.State != right.State || f.isDismissed(right.Index) {
		return
	}
	if compare.AttributesDiffer(own.Attributes, right.Attributes) {
		r.checks.reportProblem("replayed attributes", fmt.Errorf("this server differs from its previous run: %s; %s", attributesAdvice, dismissAdvice))
	}
	// Another build may compute other second hashes for a correct state (design/upgrades.md#hidden-data).
	if typeName := own.Hidden.DifferingType(right.Hidden); own.Build == right.Build && typeName != "" {
		r.checks.reportProblem("replayed hidden data", fmt.Errorf("after a restart, the same program has other data behind the "+
			"pointers in %s: its commands depend on something outside the log, or that type's encoding loses data; %s", typeName, dismissAdvice))
	}
}

func (f *sealFindings) setUnconfirmed(text string) {
	f.unconfirmed = text
	if text != "" && f.r.group.ID != raft.DefaultGroup {
		text = "a new program has executed entries of further groups that were not compared with the previous program; " +
			"`oarlock verify` names them"
	}
	if text != "" {
		text += "; " + dismissAdvice
	}
	f.r.checks.reportNote("replay", text)
}

// noteDifference records the first seal that differs, or the first that stops a replica in doubt.
func (f *sealFindings) noteDifference(p *apply.PassedSeal) {
	r, self, right := f.r, f.r.checks.self.Server, &p.Seal.Hash
	found := finding{Kind: findingProgram, Build: r.checks.build, Index: right.Index}
	entries := fmt.Sprintf("entries %d to %d", p.First, right.Index)
	changed := fmt.Sprintf("this program (build %016x) executes %s differently from the previous program", found.Build, entries)
	if right.Build != found.Build {
		changed += fmt.Sprintf(" (build %016x)", right.Build)
	}
	switch {
	case p.Verdict == seal.Unclear:
		found.Kind, found.Text = findingDoubt, changed+": a command, an initial value or its hash function has changed; "+versionAdvice+"; "+dismissAdvice
	case p.WasSure && r.checkLeader.isAlone():
		found.Kind, found.Text = findingState, fmt.Sprintf("after a restart, the state differs from the seal of build %016x in %s: the commands or "+
			"the initial state depend on something outside the log, or a snapshot is incomplete; %s", right.Build, entries, dismissAdvice)
	case p.WasSure && r.seals.isInLog():
		found.Kind, found.Text = findingState, fmt.Sprintf("the state of server %d (build %016x) differs from the seal of build %016x in %s; use "+
			"another server, and run `oarlock state replace %d` if the seal is right; if it is not, follow the steps in `oarlock state --help`",
			self, found.Build, right.Build, entries, self)
	case r.applier.EarlyWrites().Exist():
		found.TextKind = wire.KindEarlyWrites
		found.Text = changed + ": it has refused commands because they write " + wire.EarlyWriteCause + "; start the previous program, " +
			"which then executes them; in the next release, " + wire.EarlyWriteCure
	default:
		found.Text = changed + ": a command or an initial value has changed, or a dropped field was in use; " + versionAdvice +
			"; if this server has just gone back, see \"Go back\" in docs/build/releases.md"
	}
	if min(found.Kind, findingProgram) <= min(f.record.Finding.Kind, findingProgram) {
		return
	}
	f.set(found)
	if found.Kind != findingState && (r.seals.hasServed || found.Kind == findingDoubt) {
		f.report(reportServed, fmt.Sprintf("a program that ran on this server executed %s differently from the trusted one, so it may "+
			"have returned wrong results", entries))
	}
}

var (
	errEarlyWriteOfTimer = wire.KindEarlyWrites.Mark(errors.New("this program has refused the work of a timer because it writes " + wire.EarlyWriteCause +
		", and no caller can repeat that work; start the previous program on every server, which then executes the refused timers; " +
		"afterwards, release a program that writes the table only once it is active; to give up that work instead, run `oarlock verify --dismiss`"))
	errEarlyWriteUnproven = wire.KindEarlyWrites.Mark(errors.New("this program has refused old commands of the log because they write " + wire.EarlyWriteCause +
		"; the previous program may have completed them, and neither a seal nor another server shows that it has not; start the previous " +
		"program on every server, which then executes them; in the next release, " + wire.EarlyWriteCure + "; " + dismissAdvice))
	errRowsUnproven = errors.New("this program drops a field, and its replay is not confirmed, so it may lack rows: start the previous " +
		"program and run `oarlock snapshot` before this release; " + dismissAdvice)
	errMaybeNotEmpty = wire.KindMaybeNotEmpty.Mark(errors.New("a rollback could not confirm that Restore has emptied the state machine " +
		"before a backup's entries; if Restore keeps old data, the state is wrong: restore the backup to a new cluster; " + dismissAdvice))
)

// doubt returns why the state may be wrong although no seal has differed, or nil.
func (f *sealFindings) doubt() error {
	r := f.r
	switch sure := r.seals.own.Sure; {
	case !r.seals.enabled || f.isAccepted():
		return nil
	case f.writes.FirstTimer != 0:
		return errEarlyWriteOfTimer
	case f.writes.Exist() && f.lastOldWrite > sure:
		return errEarlyWriteUnproven
	case len(r.inspection.dropped) > 0 && r.applier.Program().HasTables && f.lastOld > sure: // The log may hold a move into a table.
		return errRowsUnproven
	}
	return nil
}

// problem returns why a rollout must stop, or nil.
func (f *sealFindings) problem() error {
	if f.hasFinding() {
		return f.record.Finding.problem()
	}
	return f.listed
}

// dismiss ends the doubts and the reports. Only a seal ends a stop by a seal, because the other replicas must agree.
func (f *sealFindings) dismiss() {
	r := f.r
	for _, topic := range slices.Sorted(maps.Keys(f.record.Reports)) {
		f.report(topic, "")
	}
	for _, topic := range [...]string{"replayed state", "replayed attributes", "replayed hidden data"} {
		r.checks.setProblem(topic, nil)
	}
	for _, topic := range [...]string{"emptied", "encoded values", "panics of a backup"} {
		r.checks.reportNote(topic, "")
	}
	f.setUnconfirmed("")
	found := f.record.Finding
	isStoppedBySeal := found.Kind > findingDoubt && found.Build != 0 && r.seals.isInLog()
	// A dismissal from before a doubt had another reason, so it does not cover that doubt.
	if f.doubt() != nil || f.hasFinding() && !isStoppedBySeal && found.Index != untilDismissal {
		f.accept()
	}
	if f.hasFinding() && !isStoppedBySeal {
		f.set(finding{})
	}
}

func (f *sealFindings) accept() {
	f.record.Accepted, f.writeAt = f.r.checks.build, 0
	f.r.seals.changeStanding(f.r.applier.Accept, func() {})
}

// changeStanding runs a method of the Applier in the apply queue, and calls then after its effect.
func (s *seals) changeStanding(change, then func()) {
	applier := s.r.applier
	var own apply.Standing
	s.r.addJob(&funcJob{
		what: "compare a seal", lane: LaneApply,
		run: func() error {
			change()
			own = applier.Standing()
			return nil
		},
		then: func(_ time.Duration, j *funcJob) {
			s.r.fail(j.failure)
			s.noteStanding(own)
			then()
		},
	})
}

// shareDismissal takes over a dismissal of this build's doubts that the replica has missed.
func (f *sealFindings) shareDismissal(reports []wire.CheckReport) {
	hasDismissal := func(one wire.CheckReport) bool { return one.IsAccepted && one.Build == f.r.checks.build }
	if f.doubt() != nil && slices.ContainsFunc(reports, hasDismissal) {
		f.accept()
		f.r.checks.askForCheckNow()
	}
}

// reportBackup reports where the state after a backup's entries depends on this program. Only a dropped field and a refused
// write are listed problems, because the other gaps are common and usually harmless.
func (f *sealFindings) reportBackup(gaps apply.Gaps) {
	r := f.r
	if gaps.EarlyWrites {
		f.report(reportBackupWrites, earlyWritesInBackup)
	}
	if len(gaps.Dropped) > 0 {
		f.report(reportBackupFields, lackedByProgram(strings.Join(gaps.Dropped, ", ")))
	} else if gaps.LackedItem != "" {
		r.emitEvent(Event{Kind: EventProblem, Err: errors.New(lackedByProgram(gaps.LackedItem))})
	}
	if gaps.MaybeNotEmpty {
		r.checks.setNote("emptied", errMaybeNotEmpty)
	}
	if gaps.Panics {
		r.checks.reportNote("panics of a backup", "this program has hit a bug in a backup's entries, and has undone them, so the "+
			"restored state is wrong if the original program completed them; "+restoreAdvice+"; "+dismissAdvice)
	}
	if gaps.InitialValues {
		r.emitEvent(Event{Kind: EventProblem, Err: errors.New("the backup's entries take initial values from this program, so the " +
			"restored state is wrong if those values have changed; " + restoreAdvice)})
	}
}

const earlyWritesInBackup = "a backup's entries were executed by a program that refused some of them because they write to a table " +
	"that was not active yet, so the restored state is wrong if the original program completed them; " + restoreAdvice

func lackedByProgram(what string) string {
	return fmt.Sprintf("a backup's entries were executed by a program that lacks %q, so the restored state is wrong if it "+
		"depended on that; %s", what, restoreAdvice)
}

// flush calls then once no change of the record is left to write.
func (f *sealFindings) flush(then func()) {
	if f.writeAt == raft.Never && !f.isWriting {
		then()
		return
	}
	f.writeAt, f.onWritten = 0, append(f.onWritten, then)
}

// turn lists a doubt once no seal can end it any more, and writes the record when that is due.
func (f *sealFindings) turn(now time.Duration) {
	r := f.r
	doubt := f.doubt()
	if r.seals.isStarting || f.hasFinding() {
		doubt = nil
	}
	if !errors.Is(doubt, f.listed) {
		f.listed = doubt
		r.checks.reportProblem("doubt", doubt)
	}
	if f.isWriting || now < f.writeAt {
		return
	}
	waiting := f.onWritten
	f.isWriting, f.writeAt, f.onWritten, f.record.Store = true, raft.Never, nil, r.checks.self.Store
	r.addRecordJob(LaneFill, sealRecordName, f.record, func(now time.Duration, err error) {
		f.isWriting = false
		r.checks.reportFailure("seals", "the findings of the seals cannot be stored, so a restart would undo their latest change", err)
		if err != nil {
			f.writeAt = min(f.writeAt, now+checkResendMax)
		}
		for _, then := range waiting {
			then()
		}
	})
}

func (f *sealFindings) deadline() time.Duration {
	if f.isWriting {
		return raft.Never
	}
	return f.writeAt
}

func (f *sealFindings) addStatus(st *GroupStatus) {
	st.Checks.ReplayUnchecked = f.unconfirmed
	if problem := f.problem(); problem != nil && f.record.Finding.Kind != findingState {
		st.Checks.ReplayDiffers, st.Checks.ReplayKind = problem.Error(), wire.KindOf(problem)
	}
}
