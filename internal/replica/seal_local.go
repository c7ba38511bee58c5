package replica

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/seal"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// localSeals takes the place of the log's seals below level 4 (design/upgrades.md#below-level-4).
type localSeals struct {
	r       *Replica
	stored  *wire.CheckHash // the last hash that 0.11.0 has stored; nil once it is compared, or if the snapshot covers it
	decided raft.Index      // the latest check that a peer of 0.11.0 has decided
	peers   uint64          // the build of the first such peer; one with another build may run a faulty release itself
}

// oldRecordName is the name of the local record that holds an oldRecord.
const oldRecordName = "check_hashes"

// oldRecord has what is still read of the record in which releases up to 0.11.0 kept their hashes and findings.
type oldRecord struct {
	Store      raft.StoreID     `msgpack:"store"`
	Hashes     []wire.CheckHash `msgpack:"hashes"` // sorted by index
	Build      uint64           `msgpack:"build"`  // the last accepted build
	Builds     []uint64         `msgpack:"builds"` // those that have run, oldest first
	Difference struct {
		First  raft.Index `msgpack:"first"`
		Last   raft.Index `msgpack:"last"`
		Build  uint64     `msgpack:"build"`
		Other  uint64     `msgpack:"previous_build"`
		Saved  bool       `msgpack:"saved"` // the snapshot has the changed state
		Proven bool       `msgpack:"proven"`
	} `msgpack:"difference"`
	EarlyDoubt     raft.Index `msgpack:"early_doubt"`
	EarlyConfirmed raft.Index `msgpack:"early_confirmed"`
	EarlyDiffers   bool       `msgpack:"early_differs"`
	LostFields     string     `msgpack:"lost_fields"`
	LostWrites     bool       `msgpack:"lost_writes"`
	BackupFields   string     `msgpack:"backup_fields"`
	BackupWrites   bool       `msgpack:"backup_writes"`
}

func (l *localSeals) load(stored *raft.State) {
	r := l.r
	var old oldRecord
	err := r.readRecord(oldRecordName, &old)
	if err != nil {
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the replayed entries are not compared with earlier checks: %w", err)})
	}
	if err != nil || old.Store != r.checks.self.Store {
		return
	}
	settled := max(r.quarantine.findings.Dismissed, r.quarantine.findings.Replaced)
	if n := len(old.Hashes); n > 0 {
		old.Build = cmp.Or(old.Build, old.Hashes[n-1].Build)
		if old.Hashes[n-1].Index > max(stored.Snapshot.Index, settled) {
			l.stored = &old.Hashes[n-1]
		}
	}
	r.findings.inherit(&old, settled, stored.Snapshot.Index)
}

// finding returns the stop or the doubt of the last build of 0.11.0. This build may have the same application.
func (o *oldRecord) finding() finding {
	d, found := &o.Difference, finding{Kind: findingDoubt}
	ranLast := len(o.Builds) == 0 || o.Builds[len(o.Builds)-1] == d.Build
	isProven := o.EarlyDiffers
	switch {
	case d.Last != 0 && d.Build != d.Other && (ranLast || d.Saved):
		found.Index, isProven = d.Last, d.Proven
	case o.EarlyDoubt > o.EarlyConfirmed:
		found.Index = o.EarlyDoubt
	default:
		return finding{}
	}
	if isProven {
		found.Kind = findingProgram
	}
	found.Text = fmt.Sprintf("before oarlock was upgraded, a program on this server executed the entries up to %d differently from the "+
		"previous program, and no comparison has shown this state to be right: start the previous program; %s", found.Index, dismissAdvice)
	return found
}

func (o *oldRecord) passReportsTo(f *sealFindings) {
	if o.LostFields != "" {
		f.report(reportLostFields, lostFieldsText(o.LostFields))
	}
	if o.LostWrites {
		f.report(reportForced, forcedSnapshotText)
	}
	if o.BackupFields != "" {
		f.report(reportBackupFields, lackedByProgram(o.BackupFields))
	}
	if o.BackupWrites {
		f.report(reportBackupWrites, earlyWritesInBackup)
	}
}

func (l *localSeals) isPending() bool { return l.stored != nil }

// restart follows a restore. The stored hash does not describe a state from another server.
func (l *localSeals) restart(j *RestoreJob) {
	if l.isPending() && (!j.atStartup || l.stored.Index <= j.restoredIndex) {
		l.stored = nil
	}
}

func (l *localSeals) applyLimit(limit raft.Index) raft.Index {
	if l.isPending() && l.stored.Index >= l.r.nextToApply {
		return min(limit, l.stored.Index+1)
	}
	return limit
}

// dispatch queues the comparison with the stored hash, if that belongs to the last entry in the apply queue.
func (l *localSeals) dispatch() {
	r, right := l.r, l.stored
	if right == nil || right.Index != r.nextToApply-1 {
		return
	}
	applier, build := r.applier, r.checks.build
	r.hashes.addObserveJob(true, hashOnRequest, func(_ time.Duration, o apply.Observation) {
		r.seals.changeStanding(func() {
			if o.Hashed && o.Index == right.Index {
				applier.PassLocalSeal(&wire.Seal{Hash: *right, Confirmed: right.Index}, o.CheckHash(build), o.Sure)
			}
		}, func() { l.stored = nil })
	})
}

// conclude makes a seal from a check. The healthy peers of 0.11.0 decide if they have one state. Otherwise the own state is right.
func (l *localSeals) conclude(check *wire.CheckRequest, own *wire.CheckReport) {
	r := l.r
	if !r.seals.enabled || r.seals.isInLog() || l.isPending() || own.Build != r.checks.build || check.Index <= l.decided {
		return
	}
	hash := own.HashAt(check.Index)
	healthy := slices.DeleteFunc(slices.Clone(check.Reports), func(p wire.CheckReport) bool {
		return !p.Hashed || p.Abstains || p.Quarantined || p.Rejected != 0
	})
	old := slices.DeleteFunc(slices.Clone(healthy), func(p wire.CheckReport) bool { return !l.isOldPeer(&p, check.Reports) })
	isEqual := func(p wire.CheckReport) bool { return seal.IsEqual(&p, &hash) }
	right := wire.Seal{Hash: hash, Confirmed: check.Index}
	differs := func(p wire.CheckReport) bool { return !isEqual(p) }
	switch k := slices.IndexFunc(old, isEqual); {
	case k >= 0:
		right.Hash, l.decided, l.peers = old[k].HashAt(check.Index), check.Index, old[k].Build
	case l.provesDifference(check, old):
		right.Hash = old[0].HashAt(check.Index)
	case r.findings.hasFinding() || !slices.ContainsFunc(healthy, isEqual):
		return
	case r.findings.writes.Exist() && !r.findings.isAccepted() && slices.ContainsFunc(healthy, differs):
		r.findings.set(finding{
			Kind: findingDoubt, Build: own.Build, Index: check.Index, Text: errEarlyWriteUnproven.Error(), TextKind: wire.KindEarlyWrites,
		})
		return
	default:
		right.Confirmed = 0
		for _, p := range healthy {
			if isEqual(p) {
				right.Confirmed = max(right.Confirmed, p.Sure)
			}
		}
	}
	r.findings.trust(right.Hash.Build)
	applier, sure := r.applier, own.Sure
	r.seals.changeStanding(func() { applier.PassLocalSeal(&right, hash, sure) }, func() {})
}

// isOldPeer reports whether a report is from 0.11.0, and has the build that has agreed before. Such a report lacks Sure. But a leader of 0.11.0
// drops that field from all reports, so then only its own build is known to be old.
func (l *localSeals) isOldPeer(p *wire.CheckReport, reports []wire.CheckReport) bool {
	isOldLeader := func(one wire.CheckReport) bool { return one.Replica.Server == l.r.leader && one.Sure == 0 }
	if k := slices.IndexFunc(reports, isOldLeader); k >= 0 && p.Build != reports[k].Build {
		return false
	}
	return p.Sure == 0 && p.Build == cmp.Or(l.peers, p.Build)
}

// provesDifference reports whether the peers of 0.11.0 have one state. Nothing is proof if replicas of one build differ, because the
// new build may be the cure.
func (l *localSeals) provesDifference(check *wire.CheckRequest, old []wire.CheckReport) bool {
	if len(old) == 0 || l.r.findings.isAccepted() || l.r.quarantine.findings.DiffersWithinBuild() {
		return false
	}
	first := old[0].HashAt(check.Index)
	return !slices.ContainsFunc(old, func(p wire.CheckReport) bool { return !seal.IsEqual(&p, &first) })
}
