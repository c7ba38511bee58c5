package raft

import (
	"cmp"
	"slices"
)

// Lineage is what a replica knows about the committed log beyond its own entries (design/consensus.md#old-copies). The server passes
// it from the leader to the members, and stores it. It may be late or lost: fewer old copies are then recognized.
type Lineage struct {
	Marks   []StoreMark
	Origins []Origin // Origins are in the order of their terms. Terms may be missing.
	// Accepted is true if an operator has accepted this store. Peers do not judge its votes until it has a new mark.
	Accepted bool
}

// StoreMark is a committed entry that a member has saved. A correct store never loses it.
type StoreMark struct {
	ID    ServerID
	Store StoreID
	Saved Mark
	// Old is true if the store was seen without that entry or with another history, and has not caught up with a leader since.
	Old bool
}

// Origin is the committed first entry of a term. If stores are restored, a term can have two leaders, and Leader tells
// their entries apart even after compaction.
type Origin struct {
	Term   Term
	First  Index
	Leader uint64 // Leader is a random number that the term's leader has chosen.
}

// originsMax is the number of origins that a Lineage keeps.
const originsMax = 32

func (o Origin) precedes(later Origin) bool { return o.Term < later.Term && o.First < later.First }

// conflictsWith reports whether no log can have both origins.
func (o Origin) conflictsWith(other Origin) bool {
	return o != other && !o.precedes(other) && !other.precedes(o)
}

// leaderOf returns Origin.Leader of a term, or leaderUnknown.
func (l *Lineage) leaderOf(term Term) uint64 {
	for _, o := range l.Origins {
		if o.Term == term {
			return o.Leader
		}
	}
	return leaderUnknown
}

func (l *Lineage) markOf(p peer) *StoreMark {
	for i := range l.Marks {
		if m := &l.Marks[i]; m.ID == p.id && m.Store == p.store {
			return m
		}
	}
	return nil
}

// SetLineage gives a new Node the Lineage that the server has stored. The Node takes ownership of its slices.
func (n *Node) SetLineage(l Lineage) { n.lineage = l }

// Lineage returns a copy of what the Node knows.
func (n *Node) Lineage() Lineage {
	return Lineage{Marks: slices.Clone(n.lineage.Marks), Origins: slices.Clone(n.lineage.Origins), Accepted: n.lineage.Accepted}
}

// LineageChanges returns a number that grows whenever the result of Lineage changes.
func (n *Node) LineageChanges() uint64 { return n.lineageChanges }

// AdvanceLineage makes a leader that has committed in its term update its Lineage from the members' acknowledgements.
func (n *Node) AdvanceLineage() {
	l, term := &n.leadership, n.hardState.Term
	if n.role != RoleLeader || n.commit < l.noopIndex {
		return
	}
	if n.isOnlyMember() { // Nobody is left to judge, or to be judged.
		n.endAcceptance()
		n.forgetFormerMembers()
		return
	}
	// A member gets a mark only once it has an entry of this term. It then has everything that earlier terms have committed.
	advance := func(p peer, saved Index) {
		if saved >= l.noopIndex {
			n.raiseMark(p, Mark{Term: term, Index: min(saved, n.commit)})
		}
	}
	advance(peer{n.config.ID, n.config.Store}, n.saves.durableEnd-1)
	for _, p := range l.progress {
		if !p.lostLog {
			advance(peer{p.member.ID, p.member.Store}, p.match)
		}
	}
	n.forgetFormerMembers()
	if !l.hasOrigin { // A stored origin of this term would be that of a log which was lost.
		l.hasOrigin = true
		// The time matters if a process was copied with its memory. The shift keeps the number within the range of an index.
		random := mix64(uint64(n.config.Run)^uint64(l.electedAt)) >> 3
		n.adoptOrigins([]Origin{{Term: term, First: l.noopIndex, Leader: leaderKnownMin + random}})
	}
}

// LearnLineage adds the Lineage that the sender of m had as the leader of term. It has no effect unless this server follows
// that leader. Call it only after the two logs were compared, because the leader's origins replace this server's.
func (n *Node) LearnLineage(m *Message, term Term, l Lineage) {
	if n.role != RoleFollower || n.leader != m.sender() || term != n.hardState.Term {
		return
	}
	for _, mark := range l.Marks {
		n.raiseMark(peer{mark.ID, mark.Store}, mark.Saved)
	}
	n.forgetFormerMembers()
	n.adoptOrigins(l.Origins)
}

// markOfMember is like Lineage.markOf, but adds an empty mark for a member without one. It returns nil for any other store.
func (n *Node) markOfMember(p peer) *StoreMark {
	if _, isMember := n.membership().Find(p.id, p.store); !isMember {
		return nil
	}
	if n.lineage.markOf(p) == nil {
		n.lineage.Marks = append(n.lineage.Marks, StoreMark{ID: p.id, Store: p.store})
	}
	return n.lineage.markOf(p)
}

func (n *Node) raiseMark(p peer, saved Mark) {
	mark := n.markOfMember(p)
	if mark == nil || !mark.Saved.less(saved) {
		return
	}
	mark.Saved = saved
	n.lineageChanges++
	if hasCaughtUp := saved.Term == n.hardState.Term; hasCaughtUp { // An earlier mark may be that of the store's original.
		mark.Old = false
		if p == (peer{n.config.ID, n.config.Store}) {
			n.endAcceptance()
		}
	}
}

func (n *Node) endAcceptance() {
	if n.lineage.Accepted {
		n.lineage.Accepted = false
		n.lineageChanges++
	}
}

func (n *Node) forgetFormerMembers() {
	before := len(n.lineage.Marks)
	n.lineage.Marks = slices.DeleteFunc(n.lineage.Marks, func(m StoreMark) bool {
		_, isMember := n.membership().Find(m.ID, m.Store)
		return !isMember
	})
	n.lineageChanges += uint64(before - len(n.lineage.Marks))
}

// adoptOrigins adds a leader's origins. An own origin stays only if it is older than those, or if the log confirms it.
// Otherwise it could be left over from a history that was abandoned.
func (n *Node) adoptOrigins(theirs []Origin) {
	if len(theirs) == 0 || slices.Equal(theirs, n.lineage.Origins) {
		return
	}
	all := slices.Clone(theirs)
	for _, own := range n.lineage.Origins {
		fillsGap := n.terms.has(own.First, own.Term) && !slices.Contains(theirs, own) && !slices.ContainsFunc(theirs, own.conflictsWith)
		if fillsGap || own.precedes(theirs[0]) {
			all = append(all, own)
		}
	}
	slices.SortFunc(all, func(a, b Origin) int { return cmp.Compare(a.Term, b.Term) })
	all = all[max(0, len(all)-originsMax):]
	if !slices.Equal(all, n.lineage.Origins) {
		n.lineage.Origins = all
		n.lineageChanges++
	}
}

// ContradictedByOrigins returns a committed entry of this server that cannot be in a log with the given origins, or zero.
// Like Contradiction, that proves two histories. It needs none of the other log's entries.
func (n *Node) ContradictedByOrigins(theirs []Origin) Index {
	commitTerm, isCommitKnown := n.terms.termAt(n.commit)
	for _, other := range theirs {
		if isCommitKnown && other.First <= n.commit && other.Term > commitTerm {
			return n.commit // Terms never decrease within a log.
		}
		for _, own := range n.lineage.Origins {
			isInLog := own.First <= n.commit || n.terms.has(own.First, own.Term)
			if isInLog && own.conflictsWith(other) {
				return own.First
			}
		}
	}
	return 0
}
