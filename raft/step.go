package raft

import (
	"fmt"
	"time"
)

// Refused reports that peers ignore this server's messages, and why.
type Refused struct {
	By     ServerID // the refusing peer, or zero; this server's own id if the refusal came before its last restart
	Reason Refusal
}

// Step processes a message from a peer. The Node uses the message only until Step returns, but takes ownership of its
// blocks. A message has no effect if it is malformed, is for another group, or if the sender's store is not the one
// recorded for the sender's id.
func (n *Node) Step(now time.Duration, m *Message) {
	if !n.beginInput(now) {
		return
	}
	now = n.clock.now
	if err := n.validateMessage(m); err != nil {
		n.trace(Trace{Kind: TraceDropped, Server: m.From, Reason: err.Error()})
		return
	}
	if n.quiet.on {
		n.wakeForMessage(m)
	}
	if m.Type == MessageRefusal {
		n.handleRefusal(now, m)
		return
	}
	if n.role == RoleLeader && n.isFromUnrecognizedStore(m) {
		n.refuse(m, RefusalUnrecognizedStore)
		return
	}
	switch m.Type {
	case MessageBootstrapRequest:
		if n.isFromUnrecognizedStore(m) {
			n.refuse(m, RefusalUnrecognizedStore)
			return
		}
		n.handleBootstrapRequest(m)
		return
	case MessageBootstrapResponse:
		n.handleBootstrapResponse(m)
		return
	}
	if !n.bootstrapped {
		if !n.inferBootstrapComplete(m) {
			n.askForBootstrap(m)
			return
		}
	}
	if n.refusal.By == m.From && n.refusal.Reason != RefusalLostLog {
		n.refusal = Refused{} // The peer accepts this server's messages again. Only a lost log is permanent.
	}
	if n.refusal.Reason.yieldsToLeader() && m.Type == MessageHeartbeatRequest && m.Term >= n.hardState.Term {
		// Clear the refusal, because a leader now recognizes this store. Do not wait for a message from the server that
		// refused: it may be a follower by now, and send none.
		n.refusal = Refused{}
	}
	if index := n.contradictedEntry(m); index != 0 {
		n.trace(Trace{Kind: TraceDropped, Server: m.From, Index: index, Reason: "it contradicts what is committed here"})
		return
	}
	n.dispatch(now, m)
}

// isFromUnrecognizedStore reports whether the sender's id is a member's, but with a different store. Such a sender
// never counts toward a quorum. Apart from bootstrap requests, only a leader refuses its messages. Any other server may
// have an outdated membership, for example if it was down while the sender replaced a lost store.
func (n *Node) isFromUnrecognizedStore(m *Message) bool {
	_, ok := n.membership().Find(m.From, m.FromStore)
	return !ok && n.membership().hasID(m.From)
}

func (n *Node) dispatch(now time.Duration, m *Message) {
	switch m.Type {
	case MessagePreVoteRequest:
		n.handlePreVoteRequest(now, m)
	case MessagePreVoteResponse:
		n.handlePreVoteResponse(now, m)
	case MessageVoteRequest:
		n.handleVoteRequest(now, m)
	case MessageVoteResponse:
		n.handleVoteResponse(now, m)
	case MessageAppendRequest:
		n.handleAppendRequest(now, m)
	case MessageAppendResponse:
		n.handleAppendResponse(now, m)
	case MessageHeartbeatRequest:
		n.handleHeartbeatRequest(now, m)
	case MessageHeartbeatResponse:
		n.handleHeartbeatResponse(now, m)
	case MessageSnapshotOffer:
		n.handleSnapshotOffer(now, m)
	case MessageTransferRequest:
		n.handleTransferRequest(now, m)
	case MessageReadIndexRequest:
		n.handleReadIndexRequest(now, m)
	case MessageReadIndexResponse:
		n.handleReadIndexResponse(m)
	}
}

// refuse tells a sender why its message has no effect.
func (n *Node) refuse(m *Message, reason Refusal) {
	n.trace(Trace{Kind: TraceRefused, Server: m.From, Refusal: reason})
	// The refusal is addressed to the sender's store. Another store with the same server id must not receive it,
	// because it does not apply there.
	n.queueMessage(Message{Type: MessageRefusal, To: m.From, ToStore: m.FromStore, Refusal: reason}, 0)
}

// validateMessage returns an error for a message that no correct peer would send. Peers are trusted not to lie
// (dissertation 3.1), but a bug or a corrupted message must not make this server panic or damage its log.
func (n *Node) validateMessage(m *Message) error {
	switch {
	case m.Group != n.config.Group:
		return fmt.Errorf("the message is for a different group (%d)", m.Group)
	case m.To != n.config.ID || m.From == 0 || n.isFromSelf(m):
		return fmt.Errorf("the message is misaddressed: from server %d to server %d", m.From, m.To)
	case !m.ToStore.IsZero() && m.ToStore != n.config.Store:
		return fmt.Errorf("the message is for a different store (%s)", m.ToStore)
	case m.Term == 0 && m.Type.needsTerm():
		return fmt.Errorf("the %s message has no term", m.Type)
	case m.Term > termMax:
		return fmt.Errorf("term %d is invalid", m.Term)
	case m.LastTerm > termMax || max(m.Commit, m.LastIndex, m.Match, m.HintIndex) > indexMax:
		return fmt.Errorf("a term or an index is invalid: last term %d, commit index %d, last index %d, match index %d, hint index %d", m.LastTerm, m.Commit, m.LastIndex, m.Match, m.HintIndex)
	case m.Time < 0:
		return fmt.Errorf("cluster time %d is negative", m.Time)
	}
	switch m.Type {
	case MessageAppendRequest:
		return n.validateAppend(m)
	case MessageSnapshotOffer:
		return n.validateOffer(m)
	case MessageBootstrapRequest, MessageBootstrapResponse:
		if !m.Birth.IsZero() {
			return m.Birth.Membership.Validate()
		}
	}
	return nil
}

// needsTerm reports whether a message of this type must have a term. The others are also sent before the first election.
func (t MessageType) needsTerm() bool {
	return t != MessageBootstrapRequest && t != MessageBootstrapResponse && t != MessageRefusal
}

// isFromSelf reports whether a message claims to come from this server.
func (n *Node) isFromSelf(m *Message) bool { return m.From == n.config.ID && !n.isFromOtherStore(m) }

// isFromOtherStore reports whether a message with this server's own id validly comes from another store. That happens
// while one store replaces the other: both can be voters in the joint phase, and the old one may be the leader that
// sends the bootstrap record. During the bootstrap itself, an id has only one store, so such a message is invalid.
func (n *Node) isFromOtherStore(m *Message) bool {
	switch {
	case m.FromStore == n.config.Store || m.FromStore.IsZero():
		return false
	case m.Type == MessageBootstrapRequest:
		return false
	case m.Type == MessageBootstrapResponse:
		return len(n.config.Founders) == 0 || n.bootstrapped
	}
	return true
}

// termMax and indexMax are far below the maximum of their types, so that sums cannot overflow.
const (
	termMax  = Term(1) << 62
	indexMax = Index(1) << 62
)

func (n *Node) validateAppend(m *Message) error {
	isWithinLimit := m.PrevIndex < indexMax && m.Next <= indexMax
	followsPrev := m.First == m.PrevIndex+1 && m.Next >= m.First
	if !isWithinLimit || !followsPrev || m.PrevTerm > m.Term {
		return fmt.Errorf("append request has an invalid range or term: entries %d to %d after index %d, term %d", m.First, m.Next, m.PrevIndex, m.PrevTerm)
	}
	at, term, memberships := m.First, m.PrevTerm, 0
	for _, b := range m.Blocks {
		continuesRange := b.Group() == m.Group && b.First() == at && b.Next() > at
		// Terms never decrease within a log, and a leader has no entry of a later term than its own.
		isTermInOrder := term <= b.Term() && b.Term() <= m.Term
		if !continuesRange || !isTermInOrder || b.IsBlank() {
			return fmt.Errorf("append request has an invalid block at index %d, term %d (the previous entry has index %d, term %d)", b.First(), b.Term(), at-1, term)
		}
		if b.Kind() == KindMembership {
			if memberships >= len(m.Memberships) || m.Memberships[memberships].Index != at {
				return fmt.Errorf("the membership entry at index %d was not decoded", at)
			}
			if err := m.Memberships[memberships].Membership.Validate(); err != nil {
				return err
			}
			memberships++
		}
		at, term = b.Next(), b.Term()
	}
	if at != m.Next || memberships != len(m.Memberships) {
		return fmt.Errorf("append request does not match its contents: its range ends at %d, its blocks end at %d", m.Next, at)
	}
	return nil
}

func (n *Node) validateOffer(m *Message) error {
	s := m.Snapshot
	hasValidIndexes := s.Index > 0 && s.Index < indexMax && s.MembershipIndex <= s.Index
	hasValidTerm := s.Term > 0 && s.Term <= m.Term
	if s.Group != m.Group || !hasValidIndexes || !hasValidTerm || s.Size < 0 || s.Time < 0 {
		return fmt.Errorf("invalid snapshot offer at index %d, term %d", s.Index, s.Term)
	}
	return s.Membership.Validate()
}
