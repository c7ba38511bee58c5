package replica

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Every message carries its sender's history (the hash of its bootstrap record) and application name
// (design/members.md#application-names and design/members.md#histories). If either conflicts with this replica's, the
// Node never sees the message, and the sender receives a refusal without a term, from which it learns of the conflict
// too. The verdict depends only on the message, so loss and reordering cannot let a message through.

// identityCheck is what a replica knows about its own history and application, and about those of its peers.
type identityCheck struct {
	basePart
	history uint64 // the hash of the saved bootstrap record, complete or not; 0 until ownHistory has found one
	program appname.Program
	record  *appname.Record // the durable record, or nil
	claim   appname.Claim
	encoded string // the claim field, encoded for messages
	// following is true once a witness has learned the application from a leader in this process run.
	following bool

	peers       []peerIdentity
	conflicts   int           // the number of peers that have a conflict
	leaderClaim appname.Claim // the leader's application names, from its latest heartbeat
	hadLeader   bool          // a leader has admitted this replica since it started

	configured []raft.ServerID // the other servers in Options.Addresses, in ascending order
	probeAt    time.Duration   // when to probe the configured servers that are not members
	// restoredAlone is true if the store was restored from a backup and has never had a second member.
	restoredAlone bool
	// holdUntil is the time until which a restoredAlone replica delays proposals while it waits for responses to its
	// probes. It is reset to 0 at that time.
	holdUntil time.Duration

	writing bool          // an update of a record is running
	retryAt time.Duration // when to try again after a failed update of a record; 0 if none has failed
}

// peerIdentity records what a peer's latest message showed about its history and application.
type peerIdentity struct {
	id      raft.ServerID
	store   raft.StoreID
	heardAt time.Duration
	encoded string
	claim   appname.Claim
	claimed bool // some message had a claim
	witness bool // the latest such message came from a witness

	conflict     error // why the peer's messages are discarded, or nil
	otherHistory bool  // the conflict is about the history, not about the application
	leads        bool  // the peer has sent a heartbeat during the conflict
}

// conflictTimeouts is the number of election timeouts after which a conflict with a silent peer is no longer reported.
const conflictTimeouts = 5

func (c *identityCheck) conflictLifetime() time.Duration {
	return conflictTimeouts * c.r.timeoutMax()
}

// ownHistory returns the hash of the bootstrap record, or 0 if there is none. A store never saves a second record.
func (c *identityCheck) ownHistory() (hash uint64, complete bool) {
	record := c.r.node.Bootstrap()
	if c.history == 0 {
		c.history = wire.HistoryOf(record)
	}
	return c.history, record.Complete
}

// stampSends adds this replica's history and application to the turn's messages.
func (c *identityCheck) stampSends() {
	history, complete := c.ownHistory()
	for i := range c.r.work.Sends {
		m := &c.r.work.Sends[i]
		m.Application = c.encoded
		if complete || m.Refusal == raft.RefusalIncompatible {
			m.History = history
		}
	}
}

// admitMessage reports whether a message may be handled.
func (c *identityCheck) admitMessage(now time.Duration, m *raft.Message) bool {
	r := c.r
	p := c.findOrAdd(now, m.From, m.FromStore)
	p.heardAt = now
	if p.encoded != m.Application {
		p.encoded, p.claim = m.Application, appname.DecodeClaim(m.Application)
	}
	if m.Application != "" { // A message that was queued before its connection was up has no claim.
		p.claimed, p.witness = true, p.claim.Witness
	}
	m.FromWitness = p.witness
	history, complete := c.ownHistory()
	historiesDiffer := history != 0 && m.History != 0 && m.History != history
	// Until the bootstrap is complete, leave messages without a term to the Node. It compares the bootstrap records itself,
	// and reports a more helpful error.
	isLeftToNode := !complete && m.Term == 0 && m.Refusal != raft.RefusalIncompatible
	p.otherHistory = historiesDiffer && !isLeftToNode
	if !p.otherHistory && c.claim.Admits(p.claim) {
		c.setConflict(p, nil)
		if m.Type == raft.MessageHeartbeatRequest && m.Term >= r.term && complete {
			c.leaderClaim = p.claim
		}
		return m.Refusal != raft.RefusalIncompatible // Drop an obsolete refusal: a restart of either side has ended the conflict.
	}
	reason, advice := c.explainConflict(p)
	c.setConflict(p, fmt.Errorf("server %d and this server (%d) exchange no messages in group %d: server %d %s; %s",
		p.id, r.shared.identity.Server, r.group.ID, p.id, reason, advice))
	p.leads = p.leads || m.Type == raft.MessageHeartbeatRequest
	r.node.Incompatible(now, p.id, p.store, "it "+reason+"; "+advice)
	if m.Refusal != raft.RefusalIncompatible {
		r.work.Sends = append(r.work.Sends, raft.Message{
			Type: raft.MessageRefusal, Refusal: raft.RefusalIncompatible, Group: r.group.ID, From: r.shared.identity.Server, To: p.id, ToStore: p.store,
		})
	}
	return false
}

func (c *identityCheck) explainConflict(p *peerIdentity) (reason, advice string) {
	if p.otherHistory {
		return "has a different history under the same cluster id, because it was created or restored separately",
			"decide which data to keep, back up the other data, and let its servers join with empty data directories"
	}
	theirs, own := p.claim.Names[0], c.claim.Names[0]
	return fmt.Sprintf("runs %s, but server %d runs %s", appname.Describe(theirs), c.r.shared.identity.Server, appname.Describe(own)),
		appname.Advice(theirs, own)
}

// findOrAdd returns a peer's entry, which is valid until the next call. Before it adds an entry, it removes those of
// silent servers that are not members.
func (c *identityCheck) findOrAdd(now time.Duration, id raft.ServerID, store raft.StoreID) *peerIdentity {
	if p := c.find(id, store); p != nil {
		return p
	}
	c.peers = slices.DeleteFunc(c.peers, func(p peerIdentity) bool {
		_, member := c.r.membership.Find(p.id, p.store)
		return !member && p.conflict == nil && now-p.heardAt > c.conflictLifetime()
	})
	c.peers = append(c.peers, peerIdentity{id: id, store: store})
	return &c.peers[len(c.peers)-1]
}

func (c *identityCheck) find(id raft.ServerID, store raft.StoreID) *peerIdentity {
	for i := range c.peers {
		if p := &c.peers[i]; p.id == id && p.store == store {
			return p
		}
	}
	return nil
}

// setConflict reports a conflict with a peer as a problem of the server. A nil error clears the conflict.
func (c *identityCheck) setConflict(p *peerIdentity, conflict error) {
	switch {
	case conflict == nil && p.conflict == nil:
		return
	case conflict == nil:
		c.conflicts--
		p.leads = false
	case p.conflict == nil:
		c.conflicts++
	}
	p.conflict = conflict
	if c.r.setProblem(fmt.Sprintf("group %d conflict %d %s", c.r.group.ID, p.id, p.store), conflict) {
		c.r.emitEvent(Event{Kind: EventProblem, Server: p.id, Err: conflict})
	}
}

// withConflicts adds this replica's conflicts with members to an ErrChangeUnsafe. They explain the refusal, because the
// Node treats such members as unreachable.
func (c *identityCheck) withConflicts(err error) error {
	for _, p := range c.peers {
		if _, member := c.r.membership.Find(p.id, p.store); member && p.conflict != nil && errors.Is(err, wire.ErrChangeUnsafe) {
			err = fmt.Errorf("%w; %w", err, p.conflict)
		}
	}
	return err
}

// stop removes the stopped replica's conflicts from the server's status.
func (c *identityCheck) stop(error) {
	for i := range c.peers {
		c.setConflict(&c.peers[i], nil)
	}
}

// runTimers ends the conflicts with silent peers, and sends the probes that are due.
func (c *identityCheck) runTimers(now time.Duration) {
	for i := 0; c.conflicts > 0 && i < len(c.peers); i++ {
		if p := &c.peers[i]; now >= p.heardAt+c.conflictLifetime() {
			c.setConflict(p, nil)
		}
	}
	if c.holdUntil != 0 && now >= c.holdUntil {
		c.holdUntil = 0
		c.r.proposals.resume()
	}
	if c.probes() && now >= c.probeAt {
		c.probeConfigured(now)
	}
}

// deadline returns when a conflict expires, or when a probe or a retry is due.
func (c *identityCheck) deadline() time.Duration {
	at := raft.Never
	for i := 0; c.conflicts > 0 && i < len(c.peers); i++ {
		if c.peers[i].conflict != nil {
			at = min(at, c.peers[i].heardAt+c.conflictLifetime())
		}
	}
	if c.probes() {
		at = min(at, c.probeAt)
	}
	for _, due := range [...]time.Duration{c.holdUntil, c.retryAt} {
		if due != 0 {
			at = min(at, due)
		}
	}
	return at
}

// probes reports whether this replica probes the configured servers to detect a different history of its group. Two
// copies of a group with different members would otherwise never exchange a message. Only the default group probes,
// because a configured server need not host any other group.
func (c *identityCheck) probes() bool {
	if len(c.configured) == 0 {
		return false
	}
	leadsDefaultGroup := c.r.role == raft.RoleLeader && c.r.group.ID == raft.DefaultGroup
	return c.restoredAlone || leadsDefaultGroup
}

func (c *identityCheck) probeConfigured(now time.Duration) {
	r := c.r
	c.probeAt = now + r.timeoutMax()
	if c.holdUntil != 0 {
		c.probeAt = now + r.group.HeartbeatInterval
	}
	for _, id := range c.configured {
		if _, member := r.membership.Member(id); member {
			continue
		}
		down := func(p transport.PeerStatus) bool { return p.ID == id && !p.Connected }
		if !slices.ContainsFunc(r.shared.options.Transport.Status().Peers, down) {
			r.sendNotice(raft.Member{ID: id}, topicProbe, nil)
		}
	}
}

// configuredPeers returns the ids of the other servers in the configuration.
func (s *Shared) configuredPeers() []raft.ServerID {
	ids := slices.Sorted(maps.Keys(s.options.Addresses))
	return slices.DeleteFunc(ids, func(id raft.ServerID) bool { return id == s.identity.Server })
}

// holdsForProbes reports whether proposals must wait, because this restored server cannot know yet whether the same
// backup was also restored on another server.
func (c *identityCheck) holdsForProbes() bool {
	return c.holdUntil != 0 && c.r.role == raft.RoleLeader
}

// rivalError returns the error with which this leader refuses commands while a configured server has a different
// history, or nil. It applies only to a restored server that has never had a second member. Otherwise one stray server
// could stop a healthy cluster.
func (c *identityCheck) rivalError() error {
	if c.conflicts == 0 || !c.restoredAlone || c.r.role != raft.RoleLeader {
		return nil
	}
	for i := range c.peers {
		if p := &c.peers[i]; p.conflict != nil && p.otherHistory && slices.Contains(c.configured, p.id) {
			return fmt.Errorf("%w: server %d was restored from a backup, but server %d of its configuration runs a different "+
				"history under the same cluster id; keep one server, stop the others, and let them join it with empty data directories",
				wire.ErrRejected, c.r.shared.identity.Server, p.id)
		}
	}
	return nil
}

// excludedBy returns a peer whose conflict keeps this replica from following a leader, or nil. A conflict with a minority
// of the voters, or with a server that is not a member, does not count.
func (c *identityCheck) excludedBy() (by *peerIdentity) {
	r := c.r
	if c.conflicts == 0 || r.leader != 0 {
		return nil
	}
	bootstrapped, voters := r.node.Bootstrap().Complete, 0
	for i := range c.peers {
		p := &c.peers[i]
		_, member := r.membership.Find(p.id, p.store)
		initial := slices.ContainsFunc(r.group.Founders, func(m raft.Member) bool { return m.ID == p.id })
		// The leader of another cluster that reaches this server says nothing about this group's leader.
		isOfOtherCluster := bootstrapped && p.otherHistory && !member
		switch {
		case p.conflict == nil:
		case p.leads && !isOfOtherCluster:
			return p
		case !bootstrapped && initial: // The bootstrap needs every initial member.
			return p
		case r.membership.IsVoter(p.id, p.store):
			voters++
			if 2*voters >= len(r.membership.Voters) {
				return p
			}
		}
	}
	return nil
}

// errWrongProgram is the reason why a replica serves no reads and takes no snapshots.
var errWrongProgram = errors.New("this server may run the wrong program")

// wrongProgramError returns an error if the state machine may not belong to the log: the store has no record of its
// application, and the other members run another application.
func (c *identityCheck) wrongProgramError() error {
	if p := c.excludedBy(); p != nil && !p.otherHistory && c.record == nil {
		return fmt.Errorf("%w: %w", errWrongProgram, p.conflict)
	}
	return nil
}

// mayBeWrongProgram reports whether neither a stored record nor a leader has confirmed that this server runs the
// group's application. A snapshot taken by the wrong application could replace the group's data.
func (c *identityCheck) mayBeWrongProgram() bool { return c.record == nil && !c.hadLeader }

// addStatus adds the history and the application names to st, and any conflict that keeps this replica from following a leader.
func (c *identityCheck) addStatus(st *GroupStatus) {
	st.Applications = slices.Clone(c.claim.Names)
	st.ApplicationRecorded = c.record != nil && c.record.Name == c.program.Name
	if history, complete := c.ownHistory(); complete {
		st.History = wire.HistoryText(history)
	}
	if p := c.excludedBy(); p != nil && st.Refusal == "" {
		st.Refusal = "not admitted: " + p.conflict.Error()
	}
}
