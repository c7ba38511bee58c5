package restore

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/raft"
)

// Terms and indexes serve as fencing tokens outside the cluster, and the old cluster may have issued higher ones since
// the backup. A restored group therefore jumps: its term and its index both continue at the number of microseconds since
// 1970. A cluster that writes less than one entry per microsecond never overtakes that clock.
//
// A Writer has no state machine, so it only saves that number as the term. The first start executes the backup's entries
// and installs a snapshot of the result at that index. Until then the store is recognizable by its term (PendingJump).
const (
	jumpMin = 1 << 48 // the year 1978 in microseconds; elections never raise a term this high
	jumpMax = 1 << 52 // the year 2112 in microseconds; safely below 2^53, up to which a double is exact
)

// chooseJump returns the new term and index for a backup whose highest term is given.
func chooseJump(now time.Time, info backup.Info, term raft.Term) (uint64, error) {
	jump := max(uint64(max(now.UnixMicro(), jumpMin)), uint64(info.Last)+1, uint64(term)+1)
	if taken := info.Taken.UnixMicro(); taken > 0 && taken < jumpMax { // Also use the backup's time, in case this machine's clock is behind.
		jump = max(jump, uint64(taken))
	}
	if jump >= jumpMax || max(uint64(info.Last), uint64(term)) >= jumpMax {
		return 0, fmt.Errorf("cannot choose a term and an index below 2^52: the clock shows %s, and the backup ends at entry %d in term %d: "+
			"check the clock", now.Format(time.RFC3339), info.Last, term)
	}
	return jump, nil
}

// HasJumped reports whether a term is that of a restored or recovered group.
func HasJumped(term raft.Term) bool { return term >= jumpMin }

// HasJumpedSince reports whether a term is that of a group which was restored after a backup was taken.
func HasJumpedSince(term raft.Term, taken time.Time) bool {
	return HasJumped(term) && int64(term) >= taken.UnixMicro()
}

// PendingJump returns the index to which a restored group must still jump. It returns 0 unless a Writer has written the
// group and the group has had no leader since.
func PendingJump(s raft.State) raft.Index {
	term := uint64(s.Hard.Term)
	if term < jumpMin || term < uint64(s.Next) || s.Hard.Vote != 0 || len(s.Memberships) > 0 || s.Snapshot.MembershipIndex != 0 {
		return 0
	}
	return raft.Index(term)
}
