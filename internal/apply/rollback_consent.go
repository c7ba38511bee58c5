package apply

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/seal"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A rollback replaces the only other copy of the data. So the server of the trial or the replay refuses a backup that would
// not arrive whole, unless the caller has consented (design/backups.md#consent).

const consentAdvice = "pass --accept-loss, or AcceptLoss in Go"

var errMayMerge = errors.New("a trial of Restore probably did not empty the state machine, so the result would keep current data: " +
	"make Restore discard the previous state, or restore the backup to a new cluster; if Restore is right, and only its " +
	"snapshots do not shrink, " + consentAdvice)

// DescribeDroppedData names the fields in a result of DroppedFromBackup, or returns "".
func DescribeDroppedData(dropped map[string]uint64) string {
	var losses []string
	for _, field := range slices.Sorted(maps.Keys(dropped)) {
		if elements := dropped[field]; elements > 0 {
			losses = append(losses, fmt.Sprintf("%s (elements: %d)", field, elements))
		} else {
			losses = append(losses, field+" (which its log entries may have used)")
		}
	}
	return strings.Join(losses, " and ")
}

// refuseLoss returns an error if the state after a backup's entries is not the one that the backup's cluster had.
func (a *Applier) refuseLoss() error {
	if passed := a.Standing().Passed; passed != nil && passed.Verdict == seal.Different {
		return fmt.Errorf("this program executes the backup's entries up to %d differently from the program that wrote them (build %016x): "+
			"restore the backup to a new cluster with that program; to take this program's result, %s",
			passed.Own.Index, passed.Seal.Hash.Build, consentAdvice)
	}
	return refuseDroppedData(a.DroppedFromBackup())
}

// refuseDroppedData returns an error if a result of DroppedFromBackup names a field.
func refuseDroppedData(dropped map[string]uint64) error {
	losses := DescribeDroppedData(dropped)
	if losses == "" {
		return nil
	}
	return fmt.Errorf("the backup would lose the data in %s, which the program has dropped: restore it with a release that "+
		"still has that data; to give the data up, %s", losses, consentAdvice)
}

// A trialCheck judges the state after a trial restore.
type trialCheck struct {
	wanted        wire.RollbackState
	mayShowMerge  bool // the current state is so much larger than the backup that a snapshot would show its remains
	before, after fingerprint
}

// beginTrialCheck precedes the restore. own is the snapshot of the current state.
func (a *Applier) beginTrialCheck(wanted wire.RollbackState, own raft.SnapshotMeta) *trialCheck {
	c := &trialCheck{wanted: wanted}
	c.mayShowMerge = !wanted.AcceptLoss && !a.program.IsLayer() && isFarLonger(own.Size, int64(wanted.Bytes))
	if c.mayShowMerge {
		c.before = a.fingerprint(int64(wanted.Bytes))
	}
	return c
}

// refusal returns why the restored state needs consent, or nil.
func (c *trialCheck) refusal(a *Applier) error {
	if a.program.IsLayer() && !c.wanted.AcceptLoss {
		found, err := a.inspectMachine()
		return errors.Join(err, refuseDroppedData(found.DroppedElements))
	}
	if !c.mayShowMerge {
		return nil
	}
	backupBytes := int64(c.wanted.Bytes)
	c.after = a.fingerprint(backupBytes)
	had, kept := c.before.snapshot.bytes-backupBytes, c.after.snapshot.bytes-backupBytes
	if c.before.err == nil && c.after.err == nil && isFarLonger(c.after.snapshot.bytes, backupBytes) && 2*kept > had {
		return errMayMerge
	}
	return nil
}

// checkUndoneAfterSuspicion follows errMayMerge and the way back to the current state, which has used the same Restore. Only a
// proof of damage is a failure. before and after describe the state around the suspect call, and now the present one.
func (a *Applier) checkUndoneAfterSuspicion(before, after, now fingerprint) (refused, failure error) {
	switch {
	case now.matches(before):
		return errMayMerge, nil
	case now.differs(before), after.matches(before) && now.err == nil:
		return errMayMerge, a.restoreFaultError()
	}
	return fmt.Errorf("%w; if Restore is faulty, this server's state may now be wrong too, so replace it", errMayMerge), nil
}
