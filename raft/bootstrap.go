package raft

import (
	"slices"
	"time"
)

// bootstrapState tracks this server's progress in bootstrapping its group. A group is bootstrapped only once:
//   - The initial member with the lowest id proposes the first membership, with the store ids that it learned from
//     handshakes.
//   - Every voter saves that record and confirms it. A store never saves a second record.
//   - A server that has the confirmations of all voters marks the bootstrap as complete and notifies the others.
//
// Until then, no server starts an election or grants a vote. If an initial member loses its disk later, its new store
// is unrecognized. It cannot cause a second bootstrap, because every other voter would have to confirm one.
type bootstrapState struct {
	record      Birth
	retryAt     time.Duration // retryAt is the time of the next bootstrap request.
	knownStores []Member      // knownStores has the store id of each initial member that has connected.
	confirmedBy []ServerID    // confirmedBy lists the voters that are known to have saved the record.
}

func (b *bootstrapState) hasConfirmed(id ServerID) bool { return slices.Contains(b.confirmedBy, id) }

func (b *bootstrapState) storeOf(id ServerID) (StoreID, bool) {
	for _, m := range b.knownStores {
		if m.ID == id {
			return m.Store, true
		}
	}
	return StoreID{}, false
}

// recordStore remembers the store id of an initial member. The latest handshake wins, because an operator may format a
// server any number of times before the bootstrap.
func (b *bootstrapState) recordStore(id ServerID, store StoreID) {
	for k := range b.knownStores {
		if b.knownStores[k].ID == id {
			b.knownStores[k].Store = store
			return
		}
	}
	b.knownStores = append(b.knownStores, Member{ID: id, Store: store})
}

// requestBootstrap sends a bootstrap request to each initial member that has not confirmed the record. It is called
// periodically until the bootstrap is complete.
func (n *Node) requestBootstrap(now time.Duration) {
	n.bootstrap.retryAt = now + n.config.HeartbeatInterval
	if n.hardState.Lost {
		return // Do not bootstrap: the lost data may have included an earlier bootstrap record.
	}
	b := &n.bootstrap
	if b.record.IsZero() {
		n.proposeBootstrap()
	}
	n.countOwnBootstrap()
	if n.bootstrapped {
		return
	}
	request := Message{Type: MessageBootstrapRequest}
	voters := n.config.Founders
	if !b.record.IsZero() && n.saves.pendingSeq(n.saves.bootstrapSeq) == 0 {
		request.Birth, voters = b.record, b.record.Membership.Voters
	}
	for _, v := range voters {
		if v.ID != n.config.ID && !b.hasConfirmed(v.ID) {
			request.To = v.ID
			n.queueMessage(request, 0)
		}
	}
}

// proposeBootstrap creates the bootstrap record if this server is the initial member with the lowest id and knows the
// stores of all other initial members.
func (n *Node) proposeBootstrap() {
	if !n.isBootstrapProposer() {
		return
	}
	m := Membership{Voters: append([]Member(nil), n.config.Founders...)}
	for k := range m.Voters {
		store, ok := n.bootstrap.storeOf(m.Voters[k].ID)
		if m.Voters[k].ID == n.config.ID {
			store, ok = n.config.Store, true
		}
		if !ok {
			return
		}
		m.Voters[k].Store = store
	}
	n.adoptBootstrap(Birth{Membership: m, Limits: n.config.Limits}, "proposed")
}

func (n *Node) isBootstrapProposer() bool {
	return len(n.config.Founders) > 0 && n.config.Founders[0].ID == n.config.ID
}

func (n *Node) adoptBootstrap(b Birth, how string) {
	b.Membership = b.Membership.Clone()
	n.bootstrap.record, n.bootstrapDirty = b, true
	n.bootstrap.confirmedBy = n.bootstrap.confirmedBy[:0]
	n.saves.bootstrapSeq = n.saves.openSeq()
	n.memberships = append(n.memberships[:0], MembershipAt{Membership: b.Membership})
	n.reportMembershipChange()
	n.trace(Trace{Kind: TraceBootstrap, Reason: how})
}

// continueBootstrap counts this server's own confirmation after a save. If this server proposed the bootstrap record and
// the record is now durable, it is sent without delay, because every member keeps repeating its requests until then.
func (n *Node) continueBootstrap() {
	if n.isBootstrapProposer() && n.HasSavedBootstrap() && !n.bootstrap.hasConfirmed(n.config.ID) {
		n.bootstrap.retryAt = n.clock.now
	}
	n.countOwnBootstrap()
}

// countOwnBootstrap counts this server's own confirmation once the bootstrap record is durable.
func (n *Node) countOwnBootstrap() {
	if n.bootstrap.record.IsZero() || n.saves.pendingSeq(n.saves.bootstrapSeq) != 0 {
		return
	}
	n.countBootstrapConfirmation(n.config.ID)
}

// countBootstrapConfirmation records that a voter has saved the bootstrap record. Once all voters have, it completes the
// bootstrap and notifies them. They do not forward the notification: a voter that misses it repeats its request.
func (n *Node) countBootstrapConfirmation(id ServerID) {
	b := &n.bootstrap
	if !b.hasConfirmed(id) {
		b.confirmedBy = append(b.confirmedBy, id)
	}
	if n.config.Witness {
		return // Leave this to a full member. Two servers that refuse each other's application both reach the witness.
	}
	for _, v := range b.record.Membership.Voters {
		if !b.hasConfirmed(v.ID) {
			return
		}
	}
	n.completeBootstrap()
	for _, v := range b.record.Membership.Voters {
		if v.ID != n.config.ID {
			n.queueMessage(Message{Type: MessageBootstrapResponse, To: v.ID, Birth: b.record}, 0)
		}
	}
}

// completeBootstrap marks the bootstrap as complete. The server that firstLeader selects starts an election immediately,
// so that the group does not wait an election timeout for its first leader.
func (n *Node) completeBootstrap() {
	if n.bootstrapped {
		return
	}
	n.bootstrapped, n.bootstrapDirty = true, true
	n.bootstrap.record.Complete = true
	n.saves.bootstrapSeq = n.saves.openSeq()
	n.trace(Trace{Kind: TraceBootstrap, Reason: "complete"})
	if n.refusal.Reason == RefusalLostBootstrap {
		n.refusal = Refused{} // The refusal answered a request from before the bootstrap, so it is obsolete.
	}
	now := n.clock.now
	n.restartElectionTimer(now)
	if n.firstLeader(n.bootstrap.record.Membership.Voters) == n.config.ID {
		n.election.timeoutAt = now
	}
}

// handleBootstrapRequest responds with this server's bootstrap record. If the server has no record yet, it first saves
// the proposed one.
func (n *Node) handleBootstrapRequest(m *Message) {
	if len(n.config.Founders) == 0 && n.bootstrap.record.IsZero() {
		return // A joining server does not take part in the bootstrap.
	}
	if n.hardState.Lost && n.bootstrap.record.IsZero() {
		return // The lost data may have included a record, so the server must not save another one.
	}
	own := &n.bootstrap.record
	if !n.bootstrapped {
		n.bootstrap.recordStore(m.From, m.FromStore)
	}
	switch {
	case m.Birth.IsZero():
		if own.Complete {
			// Refuse, because the sender's store has already confirmed this bootstrap. Either the store has lost its
			// record, or the request was delayed.
			n.refuse(m, RefusalLostBootstrap)
			return
		}
		if own.IsZero() && m.From > n.config.ID {
			// Do not respond. This server has no bootstrap record, so a response would carry only its store id. Only the
			// proposer, which has the lowest server id, needs that.
			n.proposeBootstrap()
			return
		}
	case own.IsZero():
		if !n.matchesInitialMembers(m.Birth) {
			n.refuse(m, RefusalInitialMembers)
			return
		}
		n.adoptBootstrap(Birth{Membership: m.Birth.Membership, Limits: m.Birth.Limits}, "saved")
	case !own.Same(m.Birth):
		n.refuse(m, RefusalAlreadyBootstrapped)
		return
	}
	if m.Birth.Complete && !n.bootstrapped {
		n.completeBootstrap()
	}
	n.queueMessage(Message{Type: MessageBootstrapResponse, To: m.From, ToStore: m.FromStore, Birth: *own}, n.saves.pendingSeq(n.saves.bootstrapSeq))
}

// matchesInitialMembers reports whether a proposed record lists exactly the configured initial members, and lists this
// server with its actual store.
func (n *Node) matchesInitialMembers(b Birth) bool {
	voters := b.Membership.Voters
	if b.Membership.Validate() != nil || len(voters) != len(n.config.Founders) || b.Membership.Joint() {
		return false
	}
	for k, v := range voters {
		if v.ID != n.config.Founders[k].ID || v.Store.IsZero() {
			return false
		}
		if v.ID == n.config.ID && v.Store != n.config.Store {
			return false // An empty store must not take the place of a lost one, whose votes and entries it does not know.
		}
	}
	return b.Membership.IsVoter(n.config.ID, n.config.Store)
}

func (n *Node) handleBootstrapResponse(m *Message) {
	if n.role == RoleLeader && m.Birth.Complete {
		// A new member has just received the bootstrap record. It refused all earlier messages, so the leader probes it
		// again.
		if p := n.leadership.progressOf(m.From, m.FromStore); p != nil && p.probeSent && p.match == 0 {
			n.checkArrival(p)
		}
	}
	if n.bootstrapped {
		return
	}
	if n.hardState.Lost && n.bootstrap.record.IsZero() {
		return // The lost data may have included a record, so the server must not save another one.
	}
	n.bootstrap.recordStore(m.From, m.FromStore)
	b := &n.bootstrap
	switch {
	case b.record.IsZero() && len(n.config.Founders) == 0:
		// A joining server takes no part in the bootstrap, and only accepts its result.
		if m.Birth.Complete {
			n.adoptBootstrap(m.Birth, "joined")
			n.completeBootstrap()
			n.queueMessage(Message{Type: MessageBootstrapResponse, To: m.From, ToStore: m.FromStore, Birth: n.bootstrap.record}, 0)
		}
	case b.record.IsZero() && m.Birth.IsZero():
		n.proposeBootstrap() // The store of one more initial member is known now.
	case b.record.IsZero() && !m.Birth.Complete && n.matchesInitialMembers(m.Birth):
		// An initial member saves only an incomplete record. A complete record already has this server's
		// confirmation, so the server must have lost its data since.
		n.adoptBootstrap(Birth{Membership: m.Birth.Membership, Limits: m.Birth.Limits}, "saved")
	case !b.record.IsZero() && !m.Birth.IsZero() && b.record.Same(m.Birth):
		// The sender has saved the same record as this server.
		if m.Birth.Complete {
			n.completeBootstrap()
			return
		}
		n.countBootstrapConfirmation(m.From)
	}
}

// inferBootstrapComplete completes the bootstrap if m comes from a member of the saved record, and reports whether it
// did. A server sends election or replication messages only after it knows that every voter has confirmed the record.
func (n *Node) inferBootstrapComplete(m *Message) bool {
	_, ok := n.bootstrap.record.Membership.Find(m.From, m.FromStore)
	if !ok || n.saves.pendingSeq(n.saves.bootstrapSeq) != 0 {
		return false
	}
	n.completeBootstrap()
	return true
}

// askForBootstrap answers a message that this server cannot process before the bootstrap is complete.
func (n *Node) askForBootstrap(m *Message) {
	switch {
	case n.hardState.Lost:
	case n.bootstrap.record.IsZero():
		n.refuse(m, RefusalNotBootstrapped)
	case n.HasSavedBootstrap():
		// The sender has joined later. The other initial members may all have left, so only it can confirm the record.
		n.queueMessage(Message{Type: MessageBootstrapRequest, To: m.From, ToStore: m.FromStore, Birth: n.bootstrap.record}, 0)
	}
}
