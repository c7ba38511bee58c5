package raft

// quorum computes majorities for one membership. All majority decisions use it, so joint consensus (dissertation 4.3)
// is implemented in one place. A voter is identified by both id and store, because the old and the new voter set may
// list the same id with different stores.
type quorum struct {
	voterSets [2][]Member // The second set holds the outgoing voters. It is empty except in the joint phase.
}

func quorumOf(m Membership) quorum { return quorum{voterSets: [2][]Member{m.Voters, m.Outgoing}} }

// isReached reports whether a majority of each voter set satisfies ok.
func (q quorum) isReached(ok func(Member) bool) bool {
	for _, half := range q.voterSets {
		count := 0
		for _, v := range half {
			if ok(v) {
				count++
			}
		}
		if len(half) > 0 && count <= len(half)/2 {
			return false
		}
	}
	return len(q.voterSets[0]) > 0
}

// isUnanimous reports whether every voter of each voter set satisfies ok.
func (q quorum) isUnanimous(ok func(Member) bool) bool {
	for _, half := range q.voterSets {
		for _, v := range half {
			if !ok(v) {
				return false
			}
		}
	}
	return len(q.voterSets[0]) > 0
}

// majorityValue returns the largest value that a majority of each voter set has reached. For match indexes, the result
// is the candidate commit index. For rounds, it is the confirmed round.
func (q quorum) majorityValue(value func(Member) uint64) uint64 {
	result := ^uint64(0)
	for _, half := range q.voterSets {
		if len(half) == 0 {
			continue
		}
		var room [8]uint64
		sorted := room[:0]
		for _, v := range half {
			x := value(v)
			at := len(sorted)
			sorted = append(sorted, x)
			for ; at > 0 && sorted[at-1] < x; at-- {
				sorted[at] = sorted[at-1]
			}
			sorted[at] = x
		}
		// In descending order, the value in the middle (or just past it) is reached by a majority.
		result = min(result, sorted[len(half)/2])
	}
	if len(q.voterSets[0]) == 0 {
		return 0
	}
	return result
}

// majorityHasReached reports whether a majority of each voter set has reached x. Callers use this simple count to
// double-check the result of majorityValue.
func (q quorum) majorityHasReached(x uint64, value func(Member) uint64) bool {
	return q.isReached(func(m Member) bool { return value(m) >= x })
}

// isUnreachable reports whether so many voters have rejected a request that one voter set can no longer form a
// majority.
func (q quorum) isUnreachable(no func(Member) bool) bool {
	for _, half := range q.voterSets {
		count := 0
		for _, v := range half {
			if no(v) {
				count++
			}
		}
		if len(half) > 0 && len(half)-count <= len(half)/2 {
			return true
		}
	}
	return false
}
