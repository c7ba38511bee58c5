package replica

import (
	"slices"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// rowProof looks for proof that a program which drops a field has replayed the log to the right rows. The log may hold a
// move from that field into a table. The whole state often cannot be compared, so equal hashes of the remaining fields
// suffice (design/upgrades.md#the-way-back).
type rowProof struct {
	r      *Replica
	agreed raft.Index // the latest stored hash whose fields were equal
	proven bool       // the rows were right at a check that followed this program's start
}

// confirmed returns the last entry for which this server's own snapshot or hashes are the proof.
func (p *rowProof) confirmed() raft.Index { return max(p.agreed, p.r.replay.agreed) }

// isMissing reports whether the comparison with the previous program has ended without the proof.
func (p *rowProof) isMissing() bool {
	r := p.r
	if r.replay.peers.stage != peersMissing || p.proven {
		return false
	}
	isNeeded := len(r.inspection.dropped) > 0 && r.replay.record.HasTables && r.applier.Program().HasTables
	return isNeeded && r.replay.peers.replayed > p.confirmed()
}

// followsStart reports whether a check covers all entries from before this program's start. A server that was down may
// still be asked for an older check.
func (p *rowProof) followsStart(check raft.Index) bool {
	return check >= max(p.r.replay.peers.last, p.r.lag.catchUpTo)
}

// addToReport lets peers compare their rows with this replica's.
func (p *rowProof) addToReport(own *ownCheck, o apply.Observation) {
	r := p.r
	if !r.applier.Program().HasTables {
		return
	}
	isNewBuild := r.replay.peers.previous != r.checks.build // Its own hashes from an earlier run prove nothing.
	isConfirmed := p.followsStart(o.Index) && o.LastExecution <= p.confirmed()
	// A snapshot that has ended the way back may already lack the data, so it proves nothing either.
	if isNewBuild && isConfirmed && !r.wayBack.isLost() {
		p.proven = true
	}
	own.report.RowsProven = p.proven && !o.Declared
	if own.request.Action != "" {
		own.report.Fields = o.FieldHashes
	}
}

// conclude looks for the proof among the reports of a check. A peer has the right rows if it drops nothing, or has the
// proof itself. So the last server of a rollout gets it from the others.
func (p *rowProof) conclude(check *wire.CheckRequest, own *wire.CheckReport) {
	if p.proven || own.Declared || !p.followsStart(check.Index) {
		return
	}
	p.proven = slices.ContainsFunc(check.Reports, func(peer wire.CheckReport) bool {
		sameRows := compare.SameState(own, &peer) || fieldsAgree(own.Fields, peer.Fields)
		hasRightRows := peer.Declared || peer.RowsProven
		return sameRows && hasRightRows && !peer.Quarantined
	})
}
