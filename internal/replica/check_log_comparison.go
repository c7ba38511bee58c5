package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/lineage"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Raft assumes that an index and a term identify an entry. If stores are restored from different moments, a term can
// have two leaders, and only chain hashes tell their entries apart. So a replica compares the log with which it has
// started with a leader's, once in each process run (design/members.md#histories). Until then it votes and answers
// heartbeats, but acknowledges nothing, commits nothing and uses no read index.

// logQuestion asks the leader of Term for its last entry that can be in a log which ends with From.
type logQuestion struct {
	Term raft.Term `msgpack:"term"`
	Last raft.Mark `msgpack:"last"` // the last entry of the log in question
	From raft.Mark `msgpack:"from"` // the last of its entries that the leader may have
}

// logAnswer states facts that stay true, so it does no harm if it is late or repeated.
type logAnswer struct {
	Question logQuestion `msgpack:"question"`
	Match    raft.Mark   `msgpack:"match"` // zero if there is no such entry from First on
	Chain    uint64      `msgpack:"chain"` // the chain hash after Match, or 0 if it is compacted
	First    raft.Index  `msgpack:"first"` // the first entry of the leader's log
	Round    raft.Round  `msgpack:"round"` // the leader's latest heartbeat round
	// Committed is true if the leader has committed an entry of its own term.
	Committed bool `msgpack:"committed"`
	// Origins are the leader's. They can show a second history if the entries are compacted.
	Origins lineage.Origins `msgpack:"origins,omitempty"`
}

// termRound is a heartbeat round of one leader.
type termRound struct {
	term  raft.Term
	round raft.Round
}

// isConfirmedBy reports whether m shows that a quorum has answered a later round of the same leader.
func (t termRound) isConfirmedBy(m *raft.Message) bool {
	return t.round != 0 && m.Term == t.term && m.Confirmed > t.round
}

// chainReadsMax limits a replica's concurrent reads of chain hashes. A question that finds no capacity is repeated.
const chainReadsMax = 8

// logComparison asks for the comparison on a follower, and answers on a leader.
type logComparison struct {
	basePart
	pending   bool      // the log has not been compared yet
	noted     bool      // a note reports that only terms were compared
	last      raft.Mark // the last entry at the start
	lastChain uint64    // the chain hash after that entry

	held      []raft.Message // the leader's messages that wait for the comparison
	heldBytes int
	behind    []raft.ServerID // this turn's candidates for a term that the log has already reached; see noteCandidate

	askedTerm       raft.Term
	firstAt, nextAt time.Duration // when the leader of askedTerm was first asked, and may be asked again
	getsNotices     bool          // the transport is known to deliver notices
	outdated        termRound     // the first answer of a leader whose term is older than this log's last entry

	sent  termRound // the latest round that this replica has sent as a leader
	reads int

	read      raft.Mark // the entry whose chain hash was last read from the disk
	readChain uint64    // the chain hash after that entry, or 0 if it is compacted
}

func (c *logComparison) load(*raft.State) error {
	st := c.r.node.Status()
	c.last, c.lastChain = lastEntry(&st), c.r.tail.Chain
	c.pending = c.last.Index > 0
	return nil
}

func lastEntry(st *raft.Status) raft.Mark { return raft.Mark{Term: st.LastTerm, Index: st.Next - 1} }

// isFromLeader reports whether a message is one that relies on the receiver's log matching the leader's.
func isFromLeader(m *raft.Message) bool {
	switch m.Type {
	case raft.MessageAppendRequest, raft.MessageHeartbeatRequest, raft.MessageSnapshotOffer, raft.MessageReadIndexResponse:
		return true
	}
	return false
}

func (c *logComparison) isForThisReplica(m *raft.Message) bool {
	return m.Group == c.r.group.ID && m.To == c.r.shared.identity.Server
}

// admitMessage reports whether a Raft message may be handled now.
func (c *logComparison) admitMessage(now time.Duration, m *raft.Message) bool {
	r := c.r
	if c.pending && (m.Type == raft.MessagePreVoteRequest || m.Type == raft.MessageVoteRequest) {
		c.noteCandidate(m)
	}
	if !c.pending || !isFromLeader(m) || !c.isForThisReplica(m) {
		return true
	}
	st := r.node.Status()
	isCurrent, isNewerThanLog := m.Term >= st.Term, m.Term > st.LastTerm
	mayAnswer := c.expectsAnswer(now, m)
	mayDepose := !isCurrent && (!mayAnswer || isNewerThanLog)
	continuesLog := len(m.Blocks) > 0 && m.Blocks[0].Chain() == r.tail.Chain
	switch {
	case mayDepose:
		// The Node deposes this leader, and this log cannot win the election against its entries.
		return m.Type != raft.MessageReadIndexResponse
	case c.outdated.isConfirmedBy(m):
		// A quorum still follows this leader, although a quorum has elected the later leader that wrote this log.
		r.contradicted.dispute(m, m.Term, st.Next-1)
		return false
	case continuesLog:
		c.finish(true)
		return true
	case !mayAnswer:
		c.finish(false)
		return true
	}
	c.ask(now, m, lastEntry(&st))
	c.hold(m)
	if m.Type != raft.MessageHeartbeatRequest || !isCurrent {
		return false
	}
	m.PrevIndex, m.PrevTerm = 0, 0 // Without them, the heartbeat commits nothing.
	return true
}

// noteCandidate withholds the rejection of a candidate whose term this log has already reached. The rejection would spread
// a term that may come from an abandoned history, and so depose a working leader before the logs are compared. The candidate
// loses nothing: it cannot get this vote, and each server that could vote for it still answers.
func (c *logComparison) noteCandidate(request *raft.Message) {
	if request.Term <= c.r.node.Status().LastTerm {
		c.behind = append(c.behind, request.From)
	}
}

func (c *logComparison) isWithheld(m raft.Message) bool {
	isVoteResponse := m.Type == raft.MessagePreVoteResponse || m.Type == raft.MessageVoteResponse
	return isVoteResponse && m.Reject && slices.Contains(c.behind, m.To)
}

// expectsAnswer reports whether the leader that has sent m may still answer a question. Unless the transport is known to
// deliver notices, the leader has one election timeout.
func (c *logComparison) expectsAnswer(now time.Duration, m *raft.Message) bool {
	// A transport that omits History was written before notices existed.
	deliversNotices := m.History != 0 && !c.r.shared.mayDropNotices.Load()
	c.getsNotices = c.getsNotices || deliversNotices
	hasTimedOut := m.Term == c.askedTerm && now >= c.firstAt+c.r.timeoutMax()
	return m.ComparesLogs() && (c.getsNotices || !hasTimedOut)
}

func (c *logComparison) ask(now time.Duration, m *raft.Message, last raft.Mark) {
	if m.Term != c.askedTerm {
		c.askedTerm, c.firstAt, c.nextAt = m.Term, now, now
	}
	if now >= c.nextAt {
		c.nextAt = now + c.r.group.HeartbeatInterval/2
		c.r.sendNotice(SenderOf(m), topicLogQuestion, logQuestion{Term: m.Term, Last: last, From: last})
	}
}

// askFrom repeats a question to the sender of its answer, for an earlier entry.
func (c *logComparison) askFrom(answer *raft.Message, q logQuestion, from raft.Mark) {
	q.From = from
	c.r.sendNotice(SenderOf(answer), topicLogQuestion, q)
}

// hold keeps a message, so that the leader need not send it again. Of the messages without entries, it keeps only the
// latest of each type.
func (c *logComparison) hold(m *raft.Message) {
	if len(m.Blocks) == 0 {
		c.held = slices.DeleteFunc(c.held, func(old raft.Message) bool { return old.Type == m.Type && len(old.Blocks) == 0 })
	} else if c.heldBytes >= c.r.shared.options.InflightBytesMax {
		return
	}
	c.held = append(c.held, *m)
	for i := range m.Blocks {
		c.heldBytes += m.Blocks[i].Size()
	}
}

func (c *logComparison) dropHeld() { c.held, c.heldBytes = nil, 0 }

// hasCommittedInTerm reports whether an entry of the current term is committed.
func (r *Replica) hasCommittedInTerm() bool {
	term, _ := r.node.TermAt(r.commit)
	return term == r.term
}

// finish ends the comparison, and handles the messages that have waited for it.
func (c *logComparison) finish(byChain bool) {
	held := c.held
	c.pending, c.held = false, nil
	if !byChain {
		c.setNote(errComparedByTerms)
		c.logNote()
	}
	for i := range held {
		c.r.stepRaftMessage(c.r.now, &held[i])
	}
}

var errComparedByTerms = errors.New("the log with which this server started was compared with the leader's only by terms, " +
	"because the leader has not answered or has compacted those entries; this note ends with the next entry")

// logNote emits no EventProblem, because a healthy server that needs a snapshot has the note too.
func (c *logComparison) logNote() {
	defer func() { _ = recover() }() // If the logger panics, only this line is lost.
	s := c.r.shared
	if s.logger == nil {
		return
	}
	if wasLogged := s.loggedTerms.Swap(true); !wasLogged {
		s.logger.Info(errComparedByTerms.Error(), "group", uint64(c.r.group.ID))
	}
}

func (c *logComparison) setNote(note error) {
	c.noted = note != nil
	c.r.shared.Notes.SetForGroup(c.r.group.ID, fmt.Sprint("log comparison ", c.r.group.ID), note)
}

// turn completes the turn's messages. It marks a leader's, and removes responses that are not justified yet.
func (c *logComparison) turn(time.Duration) {
	r := c.r
	if c.pending && r.role == raft.RoleLeader && r.hasCommittedInTerm() { // A quorum has compared its logs with this one.
		c.pending, c.held = false, nil
	}
	if c.noted && r.tail.Chain != c.lastChain {
		c.setNote(nil)
	}
	if len(c.behind) > 0 {
		r.work.Sends, c.behind = slices.DeleteFunc(r.work.Sends, c.isWithheld), nil
	}
	for i := range r.work.Sends {
		switch m := &r.work.Sends[i]; {
		case isFromLeader(m):
			m.SetComparesLogs(true)
			isLaterRound := m.Term > c.sent.term || m.Round > c.sent.round
			if isLaterRound && m.Type != raft.MessageReadIndexResponse {
				c.sent = termRound{m.Term, m.Round}
			}
		case c.pending && m.Type == raft.MessageHeartbeatResponse:
			m.Match = 0
		}
	}
}

func (c *logComparison) stop(error) { c.held = nil }

// receiveQuestion answers a logQuestion, if this replica leads the term that it names.
func (c *logComparison) receiveQuestion(m *raft.Message, body []byte) error {
	var q logQuestion
	if err := wire.DecodeClientValue(body, &q); err != nil {
		return err
	}
	r, to := c.r, SenderOf(m)
	st := r.node.Status()
	leadsTerm := st.Role == raft.RoleLeader && st.Term == q.Term
	hasSentRound := c.sent.term == q.Term
	if !leadsTerm || !hasSentRound {
		return nil
	}
	answer := logAnswer{
		Question: q, Match: r.node.LastPossibleMatch(q.From), First: st.First, Round: c.sent.round,
		Committed: r.term == q.Term && r.hasCommittedInTerm(), Origins: lineage.Encode(r.node.Lineage()).Origins,
	}
	c.withChain(answer.Match, func(chain uint64) {
		answer.Chain = chain
		r.sendNotice(to, topicLogAnswer, answer)
	})
	return nil
}

// receiveAnswer passes a logAnswer to the part that has asked for it.
func (c *logComparison) receiveAnswer(m *raft.Message, body []byte) error {
	var a logAnswer
	if err := wire.DecodeClientValue(body, &a); err != nil {
		return err
	}
	if c.r.suspension.isActive() {
		c.r.suspension.receiveAnswer(m, &a)
	} else if disputed := c.r.contradicted.receiveAnswer(m, &a); !disputed && c.pending {
		c.judgeAnswer(m, a)
	}
	return nil
}

// judgeAnswer disputes the leader, asks for an earlier entry, or compares the chain hashes.
func (c *logComparison) judgeAnswer(m *raft.Message, a logAnswer) {
	r, q := c.r, a.Question
	st, own := r.node.Status(), r.node.LastPossibleMatch(a.Match)
	needed := st.Commit // the last entry that the leader must have too
	if q.Term == st.LastTerm {
		needed = q.Last.Index
	}
	logHasChanged := q.Last != lastEntry(&st)
	leaderIsSuperseded := st.LastTerm < q.Term && q.Term < st.Term
	leaderIsOlderThanLog := q.Term < st.LastTerm
	leaderLacksNeeded := a.Match.Index < needed && needed >= a.First
	logLacksMatch := own != a.Match
	leaderReplacesEntries := own != q.Last && q.Last.Index >= a.First
	commitMayRise := r.applier.Durable() && !r.restored && r.restoreErr == nil
	switch {
	case logHasChanged, leaderIsSuperseded: // The answer is obsolete.
	case leaderIsOlderThanLog:
		if c.outdated.term != q.Term {
			c.outdated = termRound{q.Term, a.Round}
		}
	case leaderLacksNeeded:
		r.contradicted.dispute(m, q.Term, needed)
	case logLacksMatch:
		c.askFrom(m, q, own)
	case leaderReplacesEntries && commitMayRise:
		// The state machine may yet show that those entries were committed. The next message repeats the question.
	default:
		c.compareChains(*m, a)
	}
}

// compareChains compares the logs at the last entry that has the same index and term in both.
func (c *logComparison) compareChains(m raft.Message, a logAnswer) {
	c.withChain(a.Match, func(chain uint64) {
		known := chain != 0 && a.Chain != 0
		switch byOrigins := c.r.node.ContradictedByOrigins(a.Origins.Decode()); {
		case known && chain != a.Chain:
			c.r.contradicted.dispute(&m, a.Question.Term, a.Match.Index)
		case !known && byOrigins != 0:
			c.r.contradicted.dispute(&m, a.Question.Term, byOrigins)
		case c.pending:
			c.finish(known)
		}
	})
}

// cachedChain returns the chain hash after an entry, or 0 if that entry is not in memory.
func (c *logComparison) cachedChain(entry raft.Mark) uint64 {
	if entry == c.last {
		return c.lastChain
	}
	if chain, term, ok := c.r.tail.ChainBefore(entry.Index + 1); ok && term == entry.Term {
		return chain
	}
	if entry == c.read {
		return c.readChain
	}
	return 0
}

// withChain passes the chain hash after an entry to use, in this turn or a later one. It passes 0 if the entry is
// compacted. It does not call use if the entry cannot be read now.
func (c *logComparison) withChain(entry raft.Mark, use func(chain uint64)) {
	r, chain := c.r, c.cachedChain(entry)
	if chain != 0 || entry.Index == 0 {
		use(chain)
		return
	}
	if isSaved := entry.Index < r.tail.SavedEnd; !isSaved || c.reads == chainReadsMax {
		return
	}
	c.reads++
	s, group := r.shared, r.group.ID
	var stored raft.SnapshotMeta
	r.addJob(&funcJob{
		what: "read a chain hash", lane: LaneFill,
		run: func() (err error) {
			stored, err = s.ReadEntryMeta(group, entry.Index)
			return err
		},
		then: func(_ time.Duration, j *funcJob) {
			c.reads--
			switch {
			case errors.Is(j.failure, persistentlog.ErrUnavailable): // The entry was replaced during the read.
			case j.failure != nil:
				r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("read entry %d to compare two logs: %w", entry.Index, j.failure)})
				r.failIfDamaged(j.failure)
			case stored.IsZero() || stored.Term == entry.Term:
				c.read, c.readChain = entry, stored.Chain
				use(stored.Chain)
			}
		},
	})
}

// ReadEntryMeta returns the index, term, cluster time and chain hash of a saved entry. It returns zero if the log
// begins after that entry and no snapshot ends at it.
func (s *Shared) ReadEntryMeta(group raft.GroupID, index raft.Index) (raft.SnapshotMeta, error) {
	o := &s.options
	if index == 0 {
		return raft.SnapshotMeta{}, nil
	}
	blocks, err := o.Log.Blocks(group, index, index+1, 1)
	if err == nil {
		b := blocks[0]
		return raft.SnapshotMeta{Index: index, Term: b.Term(), Time: b.Time(), Chain: b.ChainAfter()}, nil
	}
	if !errors.Is(err, persistentlog.ErrCompacted) {
		return raft.SnapshotMeta{}, err
	}
	list, _ := o.Snapshots.List(group) // ignore the error: it only reports files that List omits
	for _, meta := range list {
		if meta.Index == index {
			return meta, nil
		}
	}
	return raft.SnapshotMeta{}, nil
}
