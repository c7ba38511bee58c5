package engine

import (
	"errors"
	"slices"
	"sort"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// backupMarkBytes is the size of the last field in a snapshot of the simulator's state machine. The field is zero in a
// snapshot, and holds the number of the rollback in a backup.
const backupMarkBytes = 4

// errUnrestorable is the error with which the state machine refuses the backup of courseUnrestorable.
var errUnrestorable = errors.New("sim: the state machine cannot restore this backup")

// modelUpload applies one committed entry to the oracle's model of the group's rollback upload. If the entry finishes an
// upload, it records that the rollback must happen there.
func (o *groupOracle) modelUpload(i raft.Index, e *entryInfo) {
	w, u := o.world, &o.upload
	if u.ID != 0 && e.time >= u.Time+int64(wire.UploadIdle) {
		w.countSituation(sawUploadExpired)
		*u = wire.Upload{}
	}
	if e.kind != raft.KindRollback {
		return
	}
	s, err := wire.DecodeRollback(e.body)
	switch {
	case err != nil:
		w.fail(checkRollback, "group %d has committed entry %d: %v", o.group, i, err)
	case s.Op == wire.RollbackBegin && u.ID == 0:
		*u = wire.Upload{ID: uint64(i), Token: s.Hash, Time: e.time}
	case u.ID == 0 || s.Upload != u.ID:
	case s.Op == wire.RollbackPart:
		u.Time = e.time
	case s.Op == wire.RollbackCancel:
		*u = wire.Upload{}
	case s.Op == wire.RollbackFinish && s.Hash != untriedHash:
		b := w.rollbacks[u.Token-1]
		b.index, *u = i, wire.Upload{}
		o.rollbacks = append(o.rollbacks, b)
	}
}

// restoreBackup is called after the machine has read a backup; before is its previous state. In a trial restore, the machine
// keeps the backup's state, and must not be used. Otherwise restoreBackup records the rollback as the next change.
func (m *machine) restoreBackup(b *rollback, before *machineState) error {
	o, w := m.oracle, m.oracle.world
	if !m.executing {
		w.countSituation(sawTrial)
		m.onTrial, m.trialStep = true, w.steps
		if b.course == courseUnrestorable {
			return errUnrestorable
		}
		return nil
	}
	if b.index <= raft.Index(before.index) || before.onTrial {
		w.fail(checkRollback, "server %d group %d is rolled back after entry %d, but the entry that finishes upload %d is %d (0 means none)",
			m.server, o.group, before.index, b.upload, b.index)
		return nil
	}
	m.index, m.count, m.historyHash = before.index, before.count+1, before.historyHash
	m.recordChange(uint64(b.index), uint64(b.number))
	if o.recordChange(m, change{index: m.index, hash: m.hash()}) {
		o.recordRollback(b, m.count)
		if m.rules != before.rules {
			w.countSituation(sawOlderBackup)
		}
	}
	return nil
}

// recordRollback resets each key's expected value to its value at the backup's index.
func (o *groupOracle) recordRollback(b *rollback, count uint64) {
	o.world.countSituation(sawRollback)
	b.changeNumber, b.executedAt = count, o.world.now
	then := sort.Search(len(o.changes), func(i int) bool { return o.changes[i].index > uint64(b.meta.Index) })
	for key := range o.keys {
		h := &o.keys[key]
		v := h.versionAt(uint64(then))
		v.count, v.list = count, slices.Clip(v.list)
		b.keys[key], h.list, h.versions = v, v.list, append(h.versions, v)
	}
}

// checkAfterRollbacks checks the first execution of a command. Every earlier rollback must have replaced the state, and
// closed the sessions.
func (o *groupOracle) checkAfterRollbacks(m *machine, at entryID) {
	for _, b := range o.rollbacks {
		switch session := o.entries[at].session; {
		case b.index > at.index:
		case b.changeNumber == 0:
			o.world.fail(checkRollback, "server %d group %d executes entry %d, but was not rolled back at entry %d", m.server, o.group, at.index, b.index)
		case session != 0 && o.sessionsFirstUsed[session] < b.index:
			o.world.fail(checkRollback, "server %d group %d executes entry %d of session %d, which the rollback at entry %d has closed", m.server, o.group, at.index, session, b.index)
		}
	}
}

// checkNotOnTrial fails the run if the machine is used while it holds the state of a trial restore.
func (m *machine) checkNotOnTrial(what string) {
	if m.onTrial {
		m.oracle.world.fail(checkTrial, "server %d group %d %s with the state of a trial restore", m.server, m.oracle.group, what)
	}
}
