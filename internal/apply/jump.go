package apply

import (
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// CaptureAtJump is like Capture, but labels the state with jump as its index and term, and gives it the members of the
// restored group. The image has no sessions and no upload, because those belong to clients of the old cluster. The
// Applier itself does not change.
func (a *Applier) CaptureAtJump(jump raft.Index, members raft.Membership) (*Image, error) {
	// A program without version 1 cannot label its empty state with the rules of a group that is not finalized.
	if rules := a.Rules(); a.awaitsFirstVersion() {
		a.setRules(wire.Rules{Level: 1, Version: a.program.VersionMin})
		defer a.setRules(rules)
	}
	image, err := a.CaptureWithoutUpload()
	if err != nil {
		return nil, err
	}
	image.sessions = nil
	meta, at := &image.Meta, &image.applied
	meta.Index, meta.Term, meta.Membership, meta.MembershipIndex = jump, raft.Term(jump), members, 0
	at.Index, at.Term, at.Membership, at.MembershipIndex = uint64(jump), uint64(jump), wire.AppendMembership(nil, members), 0
	// Clear the cluster id that is recorded for the catalog, because a later restore may use that id again.
	at.Rules.Catalog.Cluster = raft.ClusterID{}
	if at.Rules.Level >= wire.LevelSeals && a.durable == nil {
		at.Trust = wire.Trust{Build: a.seals.Build}
	}
	return image, nil
}

// KeepStateFor declares that the snapshot meta was written from the result of CaptureAtJump, and that its Restore comes
// next. That call then leaves a state with tables in the machine, instead of building all rows and indexes a second time.
//
// Other states are restored anyway. A durable machine must store the new index, and a state that is unused, has no schema or
// has a problem may differ from its snapshot.
func (a *Applier) KeepStateFor(meta raft.SnapshotMeta) {
	hasTables := a.program.HasTables && a.program.IsLayer()
	isInUse := !a.Untouched() && !a.awaitsFirstVersion() && a.Rules().Schema != nil
	if !hasTables || !isInUse {
		return
	}
	a.Inspect() // A layer may find a problem only while it writes.
	if len(a.Inspection().Problems) == 0 {
		a.keptFor = meta
	}
}

// KeepsStateFor reports whether the machine already has the state that Restore would read from a snapshot.
func (a *Applier) KeepsStateFor(meta raft.SnapshotMeta) bool {
	return !a.keptFor.IsZero() && a.keptFor.Same(meta)
}
