package raft

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// entry is a decoded log entry.
type entry struct {
	term  Term
	kind  Kind
	time  int64
	body  []byte
	chain uint64 // chain is the chain hash after this entry.
}

// testLog is a log that stores decoded entries, each with its chain hash.
type testLog struct {
	first             Index
	baseChain         uint64 // baseChain is the chain hash before the first entry.
	entries           []entry
	membershipEntries []MembershipAt // membershipEntries also includes entries that were compacted.
}

func (l *testLog) next() Index { return l.first + Index(len(l.entries)) }

func (l *testLog) at(i Index) (entry, bool) {
	if i < l.first || i >= l.next() {
		return entry{}, false
	}
	return l.entries[i-l.first], true
}

// chainAfter returns the chain hash after index i, if it is known.
func (l *testLog) chainAfter(i Index) (uint64, bool) {
	if i+1 == l.first {
		return l.baseChain, true
	}
	e, ok := l.at(i)
	return e.chain, ok
}

// replaceFrom replaces the entries at index from and later.
func (l *testLog) replaceFrom(from Index, entries []entry) {
	l.entries = append(l.entries[:from-l.first], entries...)
	for len(l.membershipEntries) > 0 && l.membershipEntries[len(l.membershipEntries)-1].Index >= from {
		l.membershipEntries = l.membershipEntries[:len(l.membershipEntries)-1]
	}
	for k, e := range entries {
		if e.kind == KindMembership {
			l.membershipEntries = append(l.membershipEntries, MembershipAt{Index: from + Index(k), Membership: decodeMembership(e.body)})
		}
	}
}

func (l *testLog) compact(through Index) {
	if through >= l.first && through < l.next() {
		l.baseChain = l.entries[through-l.first].chain
		l.entries = l.entries[through+1-l.first:]
		l.first = through + 1
	}
}

// reset empties the log, so that it continues after a snapshot.
func (l *testLog) reset(meta SnapshotMeta) {
	*l = testLog{first: meta.Index + 1, baseChain: meta.Chain}
}

// blocks encodes the entries from index from up to, but not including, index to. Consecutive commands with the same
// term and time share a block.
func (l *testLog) blocks(from, to Index) []Block {
	var blocks []Block
	for from < to {
		head := l.entries[from-l.first]
		chain, _ := l.chainAfter(from - 1)
		meta := BlockMeta{Group: DefaultGroup, First: from, Term: head.term, Kind: head.kind, Time: head.time, Chain: chain}
		buf := make([]byte, BlockHeaderSize, BlockHeaderSize+32)
		for from < to {
			e := l.entries[from-l.first]
			if e.term != head.term || e.kind != head.kind || e.time != head.time || meta.Count > 0 && e.kind != KindCommand {
				break
			}
			buf = AppendEntry(buf, e.body)
			meta.Count++
			from++
		}
		blocks = append(blocks, NewBlock(meta, buf))
	}
	return blocks
}

// entriesOf decodes the entries of a block.
func entriesOf(b Block) []entry {
	chain := b.Chain()
	entries := make([]entry, 0, b.Meta().Count)
	for body := range b.Entries() {
		chain = ChainNext(chain, b.Term(), b.Kind(), b.Time(), body)
		entries = append(entries, entry{term: b.Term(), kind: b.Kind(), time: b.Time(), body: body, chain: chain})
	}
	return entries
}

func (l *testLog) termRuns() []TermRun {
	var runs []TermRun
	for k, e := range l.entries {
		if len(runs) == 0 || runs[len(runs)-1].Term != e.term {
			runs = append(runs, TermRun{First: l.first + Index(k), Term: e.term})
		}
	}
	return runs
}

// memberships returns the membership entries that are still in the log.
func (l *testLog) memberships() []MembershipAt {
	k := 0
	for k < len(l.membershipEntries) && l.membershipEntries[k].Index < l.first {
		k++
	}
	return slices.Clone(l.membershipEntries[k:])
}

func (l *testLog) clone() testLog {
	c := *l
	c.entries, c.membershipEntries = slices.Clone(l.entries), slices.Clone(l.membershipEntries)
	return c
}

// disk is the state that survives a crash of a server: the result of all completed saves.
type disk struct {
	store            StoreID
	bootstrap        Birth
	hardState        HardState
	commit           Index
	log              testLog
	snapshot         SnapshotMeta
	previousSnapshot SnapshotMeta // previousSnapshot is kept as a fallback.
}

// diskUpdate is one save with its blocks decoded into entries.
type diskUpdate struct {
	save    Save
	first   Index
	entries []entry
}

func (d *disk) save(u diskUpdate) {
	if u.save.Hard != nil {
		d.hardState = *u.save.Hard
	}
	if u.save.Birth != nil {
		d.bootstrap = *u.save.Birth
	}
	if u.save.Snapshot != nil {
		d.previousSnapshot, d.snapshot = d.snapshot, *u.save.Snapshot
		if u.save.Installed {
			d.previousSnapshot = SnapshotMeta{}
			d.log.reset(d.snapshot)
		}
	}
	if len(u.entries) > 0 {
		d.log.replaceFrom(u.first, u.entries)
	}
	d.commit = max(d.commit, u.save.Commit)
}

// state returns the State from which a Node starts.
func (d *disk) state() State {
	s := State{
		Birth: d.bootstrap, Hard: d.hardState, Commit: d.commit, First: d.log.first, Next: d.log.next(), Trail: d.log.termRuns(),
		Memberships: d.log.memberships(), Snapshot: d.snapshot, Time: d.snapshot.Time,
	}
	if e, ok := d.log.at(d.log.next() - 1); ok {
		s.Time = e.time
	}
	return s
}

// encodeMembership encodes a membership as "voters/outgoing/learners", where each member is "id@store". During a
// change, "/wanted voters/wanted learners" follows.
func encodeMembership(m Membership) []byte {
	list := func(members []Member) string {
		var words []string
		for _, v := range members {
			words = append(words, fmt.Sprintf("%d@%d", v.ID, v.Store[1]))
		}
		return strings.Join(words, ",")
	}
	text := list(m.Voters) + "/" + list(m.Outgoing) + "/" + list(m.Learners)
	if m.Changing() {
		text += "/" + list(m.WantedVoters) + "/" + list(m.WantedLearners)
	}
	return []byte(text)
}

func decodeMembership(body []byte) Membership {
	list := func(s string) (members []Member) {
		for _, word := range strings.Split(s, ",") {
			id, processRun, ok := strings.Cut(word, "@")
			if !ok {
				continue
			}
			members = append(members, Member{ID: ServerID(atoi(id)), Store: storeOf(ServerID(atoi(id)), atoi(processRun))})
		}
		slices.SortFunc(members, byID)
		return members
	}
	parts := strings.Split(string(body)+"////", "/")
	m := Membership{
		Voters: list(parts[0]), Outgoing: list(parts[1]), Learners: list(parts[2]), WantedVoters: list(parts[3]), WantedLearners: list(parts[4]),
	}
	// A script may omit the wanted voters of a joint membership, because they equal the voters.
	if m.Joint() && !m.Changing() {
		m.WantedVoters = slices.Clone(m.Voters)
	}
	return m
}

func atoi(s string) int {
	n, err := strconv.Atoi(s)
	if err != nil {
		panic("not a number in a test's script: " + s)
	}
	return n
}

// storeOf returns the store id that a server has after its disk was formatted life times.
func storeOf(id ServerID, processRun int) StoreID { return StoreID{byte(id), byte(processRun)} }
