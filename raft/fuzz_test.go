package raft

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// FuzzStep gives a Node well-formed but otherwise arbitrary messages, mixed with normal inputs from its server. Raft
// does not tolerate lying peers, but a bug in one server must not break another. The Node must not panic or fault, its
// log must stay loadable, and committed entries must never change.
func FuzzStep(f *testing.F) {
	for seed := uint64(0); seed < 24; seed++ {
		f.Add(randomScript(seed, 300))
	}
	f.Fuzz(func(t *testing.T, script []byte) {
		newFuzzDriver(t, script).runScript()
	})
}

// TestRandomMessagesCauseNoPanicOrLogDamage runs the checks of FuzzStep on many random scripts, without the fuzzer.
func TestRandomMessagesCauseNoPanicOrLogDamage(t *testing.T) {
	roles := map[Role]int{}
	count := uint64(1500)
	if testing.Short() {
		count = 200
	}
	for seed := uint64(0); seed < count; seed++ {
		h := newFuzzDriver(t, randomScript(1000+seed, 600))
		h.runScript()
		for r, n := range h.roleCounts {
			roles[r] += n
		}
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
	for r := RoleFollower; r <= RoleLeader; r++ {
		require.Positive(t, roles[r], "no script made a %s", r)
	}
}

func randomScript(seed uint64, size int) []byte {
	rng := rand.New(rand.NewPCG(seed, 77))
	script := make([]byte, size)
	for k := range script {
		script[k] = byte(rng.Uint32())
	}
	return script
}

// fuzzDriver turns a script of bytes into inputs for one Node, and records what the Node saves.
type fuzzDriver struct {
	t              testing.TB
	script         []byte
	node           *Node
	now            time.Duration
	terms          []Term // terms has the term of each log entry, starting at index first.
	first          Index
	disk           State // disk is the result of all saves.
	committedTerms map[Index]Term
	fills          []Fill
	saves          []SaveSeq
	installs       []Install
	roleCounts     map[Role]int
}

func newFuzzDriver(t testing.TB, script []byte) *fuzzDriver {
	h := &fuzzDriver{t: t, script: script, first: 1, committedTerms: map[Index]Term{}, roleCounts: map[Role]int{}}
	m := Membership{}
	for id := ServerID(1); int(id) <= 1+h.nextByte()%4; id++ {
		m.Voters = append(m.Voters, Member{ID: id, Store: storeOf(id, 1)})
	}
	term := Term(0)
	for range h.nextByte() % 8 {
		term += Term(h.nextByte() % 2)
		h.terms = append(h.terms, max(term, 1))
	}
	h.disk = State{Birth: Birth{Membership: m, Complete: true}, Hard: HardState{Term: term + 1}, First: 1, Next: 1 + Index(len(h.terms))}
	h.disk.Commit = Index(h.nextByte() % (len(h.terms) + 1))
	h.restart()
	return h
}

func (h *fuzzDriver) restart() {
	h.disk.First, h.disk.Next, h.disk.Trail = h.first, h.first+Index(len(h.terms)), nil
	for k, term := range h.terms {
		if k == 0 || h.terms[k-1] != term {
			h.disk.Trail = append(h.disk.Trail, TermRun{First: h.first + Index(k), Term: term})
		}
	}
	n, err := NewNode(Config{Group: DefaultGroup, ID: 1, Store: storeOf(1, 1), UncommittedBytesMax: 20000, InflightBytesMax: 5000, MessageBytesMax: 1000}, h.disk, h.now)
	require.NoError(h.t, err, "its own log, %+v", h.disk)
	h.node = n
	for i := range h.committedTerms {
		if i > n.commit {
			delete(h.committedTerms, i) // The Node may forget a commit index that it had not saved.
		}
	}
	h.fills, h.saves, h.installs = nil, nil, nil
	h.endTurn()
}

func (h *fuzzDriver) nextByte() int {
	if len(h.script) == 0 {
		return 0
	}
	b := h.script[0]
	h.script = h.script[1:]
	return int(b)
}

func (h *fuzzDriver) runScript() {
	for len(h.script) > 0 && !h.t.Failed() {
		h.sendRandomInput()
		if h.nextByte()%4 != 0 {
			h.endTurn()
		}
	}
	h.endTurn()
}

func (h *fuzzDriver) sendRandomInput() {
	n := h.node
	switch h.nextByte() % 20 {
	case 16:
		h.takeSnapshot()
	case 17:
		// A server compacts only entries that a saved snapshot covers.
		if through := Index(h.nextByte() % 8); through <= h.disk.Snapshot.Index && len(h.saves) == 0 && through >= h.first {
			h.terms = h.terms[min(int(through+1-h.first), len(h.terms)):]
			h.first = through + 1
			n.Compacted(h.now, through)
		}
	case 18:
		n.NeedSnapshot(h.now, h.nextByte()%2 == 0)
	case 19:
		if len(h.installs) > 0 {
			n.InstallFailed(h.now, h.installs[0].Snapshot, len(h.installs)%2 == 0)
		}
	case 0:
		h.now += time.Duration(h.nextByte()) * time.Millisecond * 5
		n.Tick(h.now)
	case 1:
		_, err := n.Propose(h.now, KindCommand, uint32(1+h.nextByte()%4), 80)
		if err != nil && n.role == RoleLeader {
			require.ErrorIs(h.t, err, ErrUncommittedFull)
		}
	case 2:
		_ = n.ReadIndex(h.now, 1)
	case 3:
		if len(h.saves) > 0 {
			n.Saved(h.now, h.saves[0])
			h.saves = h.saves[1:]
		}
	case 4:
		if n.commit > n.applied {
			n.Applied(h.now, n.commit, int64(h.nextByte())*int64(time.Second), h.nextByte()%2 == 0)
		}
	case 5:
		if len(h.fills) > 0 {
			fill := h.fills[0]
			h.fills = h.fills[1:]
			n.Filled(h.now, fill.To, fill.ToStore, fill.Seq, FillResult(1+h.nextByte()%2), fill.First+Index(h.nextByte()%4), 80)
		}
	case 6:
		id := ServerID(h.nextByte() % 6)
		n.Unreachable(h.now, id, storeOf(id, 1))
		n.Fetched(h.now, id, storeOf(id, 1), n.snapshot, int64(n.commit))
	case 7:
		if len(h.installs) > 0 {
			n.Installed(h.now, h.installs[len(h.installs)-1].Snapshot)
			h.installs = h.installs[:len(h.installs)-1]
		}
	case 8:
		if h.nextByte()%4 == 0 {
			h.endTurn()
			h.restart()
		}
	default:
		m := h.randomMessage()
		n.Step(h.now, &m)
	}
}

// takeSnapshot reports a snapshot of the entries that are applied and saved.
func (h *fuzzDriver) takeSnapshot() {
	n := h.node
	if n.applied <= n.snapshot.Index || n.applied >= n.saves.durableEnd {
		return
	}
	term, ok := n.terms.termAt(n.applied)
	require.True(h.t, ok)
	at := n.memberships[0]
	for _, m := range n.memberships {
		if m.Index <= n.applied {
			at = m
		}
	}
	n.Snapshotted(h.now, SnapshotMeta{
		Group: DefaultGroup, Index: n.applied, Term: term, Membership: at.Membership, MembershipIndex: at.Index,
	})
}

// randomNumber returns a value close to one of near, or a boundary value.
func (h *fuzzDriver) randomNumber(near ...uint64) uint64 {
	edges := []uint64{0, 1, 2, 3, uint64(indexMax) - 1, uint64(indexMax), uint64(indexMax) + 1, math.MaxUint64 - 1, math.MaxUint64}
	if b := h.nextByte(); b < 200 {
		return near[b%len(near)] + uint64(b/64) - 1
	}
	return edges[h.nextByte()%len(edges)]
}

func (h *fuzzDriver) randomTerm() Term {
	n := h.node
	if h.nextByte() < 240 {
		return n.hardState.Term + Term(h.nextByte()%3) - Term(h.nextByte()%2)
	}
	return Term(h.randomNumber(uint64(n.hardState.Term)))
}

func (h *fuzzDriver) randomIndex() Index {
	n := h.node
	return Index(h.randomNumber(uint64(n.commit), uint64(n.terms.last()), uint64(n.terms.first), uint64(n.snapshot.Index)))
}

func (h *fuzzDriver) randomMessage() Message {
	m := Message{
		Type: MessageType(h.nextByte()%16 + 1), Group: DefaultGroup, From: ServerID(1 + h.nextByte()%6), To: 1, FromRun: RunID(h.nextByte() % 3),
		Term: h.randomTerm(), LastIndex: h.randomIndex(), LastTerm: h.randomTerm(), Reject: h.nextByte()%3 == 0, Forced: h.nextByte()%4 == 0,
		Commit: h.randomIndex(), Match: h.randomIndex(), HintIndex: h.randomIndex(), HintTerm: h.randomTerm(),
		Round: Round(h.randomNumber(uint64(h.node.leadership.round))), Confirmed: Round(h.nextByte()), WantSnapshot: h.nextByte()%4 == 0,
	}
	m.FromStore = storeOf(m.From, 1+h.nextByte()%8/7)
	switch m.Type {
	case MessageAppendRequest, MessageHeartbeatRequest:
		m.PrevIndex = h.randomIndex()
		m.PrevTerm, _ = h.node.terms.termAt(m.PrevIndex)
		if h.nextByte()%4 == 0 {
			m.PrevTerm = h.randomTerm()
		}
		m.First, m.Next = m.PrevIndex+1, m.PrevIndex+1
		if m.Type == MessageAppendRequest {
			h.addRandomBlocks(&m)
		}
	case MessageAppendResponse:
		m.PrevIndex = h.randomIndex()
	case MessageSnapshotOffer:
		m.Snapshot = SnapshotMeta{
			Group: DefaultGroup, Index: h.randomIndex(), Term: h.randomTerm(), Membership: h.disk.Birth.Membership,
			MembershipIndex: Index(h.nextByte() % 3), Time: int64(h.nextByte()),
		}
	case MessageBootstrapRequest, MessageBootstrapResponse:
		if h.nextByte()%2 == 0 {
			m.Birth = Birth{Membership: h.disk.Birth.Membership, Complete: h.nextByte()%2 == 0, Limits: GroupLimits{SessionsMax: uint32(h.nextByte() % 2)}}
		}
	}
	return m
}

func (h *fuzzDriver) addRandomBlocks(m *Message) {
	term := m.PrevTerm
	for range h.nextByte() % 4 {
		term += Term(h.nextByte() % 2)
		meta := BlockMeta{
			Group: DefaultGroup, First: m.Next, Count: 1 + uint32(h.nextByte()%3), Term: max(term, 1), Kind: KindCommand, Time: int64(h.nextByte()),
		}
		if h.nextByte()%8 == 0 {
			meta.Kind, meta.Count = KindMembership, 1
			members := Membership{Voters: h.disk.Birth.Membership.Voters[:1+h.nextByte()%len(h.disk.Birth.Membership.Voters)]}
			m.Memberships = append(m.Memberships, MembershipAt{Index: meta.First, Membership: members})
		}
		buf := make([]byte, BlockHeaderSize)
		for range meta.Count {
			buf = AppendEntry(buf, []byte("x"))
		}
		m.Blocks = append(m.Blocks, NewBlock(meta, buf))
		m.Next += Index(meta.Count)
	}
}

// endTurn collects the Node's Actions, applies the save and checks the log.
func (h *fuzzDriver) endTurn() {
	a := h.node.Actions()
	require.NoError(h.t, a.Fault)
	h.roleCounts[a.Role]++
	if a.Save.Seq > 0 {
		h.saves = append(h.saves, a.Save.Seq)
		h.applySave(&a.Save)
	}
	h.fills = append(h.fills, a.Fills...)
	if !a.Install.Snapshot.IsZero() {
		h.installs = append(h.installs, a.Install)
	}
	h.checkLog()
}

func (h *fuzzDriver) applySave(s *Save) {
	if s.Hard != nil {
		h.disk.Hard = *s.Hard
	}
	if s.Birth != nil {
		h.disk.Birth = *s.Birth
	}
	if s.Snapshot != nil {
		h.disk.Snapshot = *s.Snapshot
		if s.Installed {
			h.first, h.terms = s.Snapshot.Index+1, nil
			h.disk.Memberships = nil
		}
	}
	for _, b := range s.Blocks {
		if b.First() < h.first || b.First() > h.first+Index(len(h.terms)) {
			require.Fail(h.t, fmt.Sprintf("a save continues a log of [%d,%d) at %d", h.first, h.first+Index(len(h.terms)), b.First()))
		}
		h.terms = h.terms[:b.First()-h.first]
		for range b.Meta().Count {
			h.terms = append(h.terms, b.Term())
		}
	}
	h.disk.Commit = max(h.disk.Commit, s.Commit)
	h.disk.Memberships = nil
	for _, at := range h.node.memberships {
		if at.Index >= h.first {
			h.disk.Memberships = append(h.disk.Memberships, at)
		}
	}
}

func (h *fuzzDriver) checkLog() {
	n := h.node
	require.Equal(h.t, n.terms.next, h.first+Index(len(h.terms)))
	require.LessOrEqual(h.t, n.commit, n.terms.last())
	for k, term := range h.terms {
		i := h.first + Index(k)
		if own, ok := n.terms.termAt(i); !ok || own != term {
			require.Fail(h.t, fmt.Sprintf("index %d has term %d, its save has %d", i, own, term))
		}
		if k > 0 && h.terms[k-1] > term {
			require.Fail(h.t, fmt.Sprintf("terms go back at %d", i))
		}
		if was, ok := h.committedTerms[i]; ok && was != term {
			require.Fail(h.t, fmt.Sprintf("index %d was committed in term %d and has term %d", i, was, term))
		}
		if i <= n.commit {
			h.committedTerms[i] = term
		}
	}
	require.LessOrEqual(h.t, n.terms.lastTerm(), n.hardState.Term)
	require.GreaterOrEqual(h.t, n.Deadline(), h.now-time.Hour)
}
