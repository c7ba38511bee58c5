package replica

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// membershipChanges holds the requests for a change of the members.
type membershipChanges struct {
	basePart
	requests    []adminRequest // requests that wait for the change's final membership to be committed
	deferred    []adminRequest // requests that wait for a new group's level, and have not started
	abortDetail string         // why the new member of the last aborted change was unreachable
	aborted     *wire.AbortedChange
}

func (c *membershipChanges) start(now time.Duration, o adminRequest) {
	r := c.r
	if len(c.requests)+len(c.deferred) >= adminRequestsMax {
		r.answer(o.done, nil, fmt.Errorf("%w: too many callers (%d) are already waiting for a membership change in this group", wire.ErrBusy, adminRequestsMax))
		return
	}
	if r.restoreErr != nil && r.role == raft.RoleLeader { // a leader that failed to restore its state cannot tell which version a new member needs
		r.answer(o.done, nil, r.statelessLeaderError())
		return
	}
	if err := c.refusal(o.change); err != nil {
		r.answer(o.done, nil, err)
		return
	}
	if err := c.vacate(o.change); err != nil {
		r.answer(o.done, nil, err)
		return
	}
	// Defer the change, because a new group finalizes by itself only while it has its initial members.
	if r.upgrades.awaitsFirstLevel() {
		c.deferred = append(c.deferred, o)
		return
	}
	if err := r.node.ChangeMembership(now, o.change); err != nil {
		r.answer(o.done, nil, r.identity.withConflicts(c.translateError(err)))
		return
	}
	c.requests = append(c.requests, o)
}

// startDeferred starts the deferred requests once their wait has ended.
func (c *membershipChanges) startDeferred(now time.Duration) {
	if c.deadline() > now {
		return
	}
	deferred := c.deferred
	c.deferred = nil
	for _, o := range deferred {
		c.start(now, o)
	}
}

func (c *membershipChanges) deadline() time.Duration {
	if len(c.deferred) == 0 || c.r.upgrades.awaitsFirstLevel() {
		return raft.Never
	}
	return c.r.now
}

// refusal checks a membership change or its dry run against the server's own rules, and returns the first violation as an
// error. Every change goes through this check, including automatic shard moves. It also runs on a follower that receives
// the request. A rule about removals must consider that a replacement removes a store too.
func (c *membershipChanges) refusal(change raft.MembershipChange) error {
	if err := c.r.checkChangeAddresses(change); err != nil {
		return err
	}
	if err := c.r.witnessRules.refusal(change); err != nil {
		return err
	}
	return c.removalOf(change).refusal()
}

// plan answers a dry run of a change.
func (c *membershipChanges) plan(now time.Duration, o adminRequest) {
	plan, err := c.r.node.PlanMembership(now, o.change)
	c.markConnectedServers(&plan)
	refused := c.refusal(o.change)
	if refused == nil {
		refused = c.translateError(plan.Refused)
	}
	c.r.answerAdmin(o, wire.ClientPlanOf(plan, refused), c.translateError(err))
}

// finish completes the requests that waited for a membership change, after its final membership is committed.
func (c *membershipChanges) finish(e *raft.ChangeEnded) {
	r := c.r
	var why error
	if g := e.GaveUp; g != nil {
		why = changeAbortedError(g, c.abortDetail)
		if unfit := r.upgrades.takeUnfit(); unfit != nil {
			g, why = unfit, fmt.Errorf("%w because of server %d: %s; the cluster keeps its old members", wire.ErrChangeAborted, unfit.Member.ID, unfit.Reason)
		}
		if g.Member.ID != 0 {
			c.aborted = &wire.AbortedChange{Index: e.At.Index, Server: g.Member.ID, Reason: errors.New(g.Reason)}
		}
		r.emitEvent(Event{Kind: EventChangeAborted, Index: e.At.Index, Server: e.GaveUp.Member.ID, Err: why})
	} else {
		r.emitEvent(Event{Kind: EventChangeEnded, Index: e.At.Index})
	}
	waited := c.requests
	c.requests = nil
	for _, o := range waited {
		switch {
		case o.change.Cancel, e.At.Membership.Holds(o.change.Changes):
			r.answerAdmin(o, wire.ClientMembershipOf(e.At), nil)
		case why != nil:
			r.answer(o.done, nil, why)
		default:
			r.answer(o.done, nil, fmt.Errorf("%w: the membership committed at entry %d lacks some of the requested changes; "+
				"check the members before you try again", wire.ErrChangeAborted, e.At.Index))
		}
	}
}

func (c *membershipChanges) failAll(why error) {
	for _, o := range c.requests {
		c.r.answer(o.done, nil, why)
	}
	c.requests = nil
}

func (c *membershipChanges) hasOpenWork() bool { return len(c.requests)+len(c.deferred) > 0 }

func (c *membershipChanges) stop(why error) {
	c.failAll(apply.UnknownError(why))
	for _, o := range c.deferred {
		c.r.answer(o.done, nil, why)
	}
	c.deferred = nil
}

// changeAbortedError explains why a membership change was aborted. The second argument adds detail and may be empty.
func changeAbortedError(g *raft.GaveUp, detail string) error {
	if g.Member.ID == 0 {
		return fmt.Errorf("%w: %s; the cluster keeps its old members", wire.ErrChangeAborted, g.Reason)
	}
	reason := g.Reason
	if detail != "" {
		reason += " (" + detail + ")"
	}
	return fmt.Errorf("%w because of server %d at %q (store %s): %s; the cluster keeps its old members. Check that the server is running and "+
		"can reach the other members, inspect its status, then try again",
		wire.ErrChangeAborted, g.Member.ID, g.Member.Address, g.Member.Store, reason)
}

// translateError converts the Node's refusal of a membership change into this package's error. The change has not
// started.
func (c *membershipChanges) translateError(err error) error {
	wrap := func(sentinel error, advice string) error {
		text := refusalReason(err)
		if text != "" && advice != "" {
			text += "; "
		}
		return fmt.Errorf("%w: %s%s", sentinel, text, advice)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrChangeOpen):
		return wrap(wire.ErrChangeOpen, "wait for that change to finish, or cancel it while its new servers are still catching up")
	case errors.Is(err, raft.ErrChangeMoved):
		return wrap(wire.ErrChangeMoved, "list the members again before you repeat the change")
	case errors.Is(err, raft.ErrChangeUnsafe):
		return wrap(wire.ErrChangeUnsafe, "") // the Node's message already contains the advice for this cause
	case errors.Is(err, raft.ErrChangeEarly):
		return fmt.Errorf("%w: %w; try again soon", wire.ErrBusy, err)
	case errors.Is(err, raft.ErrChange):
		return wrap(wire.ErrChangeImpossible, "")
	}
	return c.r.translateNodeError(err)
}

// refusalReason returns the reason in an error of the Node, or an empty string. It omits the Node's sentinel error,
// because callers receive this package's sentinel instead.
func refusalReason(err error) string {
	if r, ok := errors.AsType[*raft.ReasonError](err); ok {
		return r.Reason.Error()
	}
	return ""
}

var errUnknownChange = fmt.Errorf("%w: the leader has changed, and the new leader continues the membership change; you may repeat the request", wire.ErrUnknown)

// updateMemberships trims r.memberships to the newest committed membership and all later ones. If they have changed, it
// copies the whole list from the Node, because one turn can both truncate and append membership entries.
func (r *Replica) updateMemberships(changed bool) {
	list := r.memberships
	if changed {
		list = r.node.Memberships()
	}
	r.noteUsedIDs(list)
	for len(list) > 1 && list[1].Index <= r.commit {
		list = slices.Delete(list, 0, 1)
	}
	r.memberships = list
	if len(list) > 0 && list[0].Index <= r.commit {
		if c := r.committed.Load(); c == nil || c.Index != list[0].Index || changed {
			first := list[0]
			r.committed.Store(&first)
		}
	}
}

// CommittedMembership returns the latest membership that this replica knows to be committed. Until the group is
// bootstrapped, the result has index zero and no voters. The method is safe for concurrent use.
func (r *Replica) CommittedMembership() raft.MembershipAt {
	if at := r.committed.Load(); at != nil {
		return raft.MembershipAt{Index: at.Index, Membership: at.Membership.Clone()}
	}
	return raft.MembershipAt{}
}

// reportRemoval emits one EventRemoved whenever this server learns that it was removed from the group.
func (r *Replica) reportRemoval() {
	removed := r.role != raft.RoleLeader && r.node.Status().Refused.Reason == raft.RefusalRemoved
	if removed != r.removalReported {
		r.removalReported = removed
		if removed {
			self := r.shared.identity.Server
			r.emitEvent(Event{
				Kind: EventRemoved, Index: r.CommittedMembership().Index, Server: self, Err: errors.New(r.explainRefusal(self, raft.RefusalRemoved)),
			})
		}
	}
}

// recordAbortDetail records why the new member of an aborted change was unreachable. The detail must be read now,
// because the transport stops connecting to that member once the abort is committed.
func (c *membershipChanges) recordAbortDetail(g *raft.GaveUp) {
	if g != nil {
		c.abortDetail = c.explainUnreachable(g.Member)
	}
}

// explainUnreachable returns why the leader cannot reach a new member: the member's refusal, or the connection error.
// The result is empty if the leader knows neither.
func (c *membershipChanges) explainUnreachable(m raft.Member) string {
	if refused := c.r.node.Status().Refused; refused.By == m.ID && refused.Reason == raft.RefusalNotBootstrapped {
		return "it was started as an initial member, so it cannot join an existing group. If its application passes " +
			"GroupOptions.Founders, restart it without them. If its store was formatted by `oarlock init`, stop the server, " +
			"move its data directory away, run `oarlock join`, and restart the server; this gives the server a new store id"
	}
	for _, p := range c.r.shared.options.Transport.Status().Peers {
		if p.ID == m.ID && p.Store == m.Store && !p.Connected {
			return strings.ReplaceAll(p.Error, "\n", "; ")
		}
	}
	return ""
}

// markConnectedServers marks the new servers of a plan as reachable if they have connected to this server.
func (c *membershipChanges) markConnectedServers(plan *raft.MembershipPlan) {
	t, can := c.r.shared.options.Transport.(transport.InboundTracker)
	for k := range plan.Members {
		p := &plan.Members[k]
		isNew := !p.Votes && !p.Learns
		if can && isNew && !p.Heard {
			p.Heard = t.VisitedBy(p.Member.ID, p.Member.Store)
		}
	}
}

// stopNotice returns the notice with which a failed replica that does not vote reports its error to the leader, or nil.
// If the notice is lost, the leader gives up on a new member after JoinTimeout. Call it after the turn's messages were sent.
func (c *membershipChanges) stopNotice() []raft.Message {
	r, self := c.r, c.r.shared.identity
	if errors.Is(r.stopErr, wire.ErrClosed) || r.upgrades.reportedTo.ID == 0 || r.membership.IsVoter(self.Server, self.Store) {
		return nil
	}
	r.work.Sends = nil
	r.sendNotice(r.upgrades.reportedTo, TopicStopped, wire.Cause(r.stopErr))
	r.identity.stampSends()
	return r.work.Sends
}

// receiveStop aborts the change that waits for the sender, if there is one.
func (c *membershipChanges) receiveStop(m *raft.Message, body []byte) error {
	var cause string
	err := wire.DecodeClientValue(body, &cause)
	if err == nil {
		c.r.node.Incompatible(c.r.now, m.From, m.FromStore, "its replica has stopped: "+cause)
	}
	return err
}
