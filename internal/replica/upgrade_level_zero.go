package replica

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// levelZeroHold is the hold of a group at level 0. Any upgrade entry would end that level, so the hold is a local record that
// the members pass on in their reports. One replica with the record is enough, because a rise needs the reports of all. Only
// level 1 ends the hold, so the record is never withdrawn (design/upgrades.md#rises).
type levelZeroHold struct {
	held    bool
	stored  bool
	writing bool
	err     error // why the latest write has failed
}

const levelZeroHoldRecord = "level_zero_hold"

func (u *upgrades) loadLevelZeroHold() {
	h := &u.levelZero
	if u.r.shared.CatalogOwns(u.r.group.ID) {
		return
	}
	var store raft.StoreID // A record that an earlier store has left behind does not count.
	if err := u.r.readRecord(levelZeroHoldRecord, &store); err != nil {
		// Keep the hold: a damaged record shows that there was one.
		store = u.r.shared.identity.Store
		u.r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("cannot read the hold of level 0, so that level stays held: %w", err)})
	}
	h.held = store == u.r.shared.identity.Store
	h.stored = h.held
}

// holdLevelZero handles the oldest request, which asks for a hold. It answers once the record is durable.
func (u *upgrades) holdLevelZero() {
	r, h := u.r, &u.levelZero
	switch {
	case r.shared.records() == nil || r.shared.CatalogOwns(r.group.ID):
		u.answerRequest(fmt.Errorf("%w: group %d cannot store a hold at level 0; run `oarlock upgrade finalize --hold`", wire.ErrUpgrade, r.group.ID))
	case h.stored:
		for _, m := range r.membership.Members() {
			if !r.isSelf(m) {
				u.sendReport(m)
			}
		}
		u.answerRequest(nil)
	case h.err != nil:
		u.answerRequest(fmt.Errorf("%w: cannot store the hold of group %d, so a restart would end it: %w", wire.ErrUnknown, r.group.ID, h.err))
		h.err = nil
	default:
		u.storeLevelZeroHold()
		u.leader.polling = true
	}
}

func (u *upgrades) storeLevelZeroHold() {
	r, h := u.r, &u.levelZero
	if h.stored || h.writing {
		return
	}
	h.held, h.writing = true, true
	r.addRecordJob(LaneFill, levelZeroHoldRecord, r.shared.identity.Store, func(_ time.Duration, err error) {
		h.writing, h.stored, h.err = false, err == nil, err
		r.checks.reportFailure("hold", "the hold cannot be stored, so this server would forget it in a restart", err)
	})
}

// shareLevelZeroHold gives the hold to whichever of this replica and the sender of a report lacks it. It then outlasts the
// loss of a disk.
func (u *upgrades) shareLevelZeroHold(from raft.Member, report *programReport) {
	switch {
	case u.r.applier.Rules().Finalized():
	case report.HoldsLevelZero:
		u.storeLevelZeroHold()
	case u.levelZero.held && u.r.role == raft.RoleLeader:
		u.sendReport(from)
	}
}
