package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// newCommands holds the commands that the state machine has rejected only because their names are not active yet, while the
// activation needs nothing but time (design/upgrades.md#admission). They are not admitted, so neither the upgrade entry
// nor other proposals wait for them. They still count as uncommitted.
type newCommands []newCommand

type newCommand struct {
	proposal
	rejection error
}

const (
	newCommandsMax    = 64
	newCommandWaitMax = 30 * time.Second
	// newCommandsShare leaves most of the limit on uncommitted bytes to other callers.
	newCommandsShare = 4
)

func (c *newCommand) deadline() time.Duration { return c.keptAt + newCommandWaitMax }

func (c newCommands) deadline() time.Duration {
	if len(c) == 0 {
		return raft.Never
	}
	return c[0].deadline()
}

func (c newCommands) proposals() (all []proposal) {
	for i := range c {
		all = append(all, c[i].proposal)
	}
	return all
}

// isNewCommand reports whether an activation could still end a rejection. The second condition keeps a faulty layer from
// having its command checked for ever.
func (a *admission) isNewCommand(rejection error) bool {
	return errors.As(rejection, new(apply.InactiveCommandError)) && !a.r.upgrades.hasOwnItems(a.r.applier.Rules().Schema)
}

// reviewNewCommands has the commands checked again after the activation, and rejects those that may not wait any longer. It
// must follow upgrades.plan.
func (a *admission) reviewNewCommands(now time.Duration) {
	r := a.r
	a.rejectAbandoned(func(c *newCommand) bool { return a.r.shared.hasCallerLeft != nil && a.r.shared.hasCallerLeft(c.done) })
	if len(a.newCommands) == 0 {
		return
	}
	if r.upgrades.hasOwnItems(r.applier.Rules().Schema) {
		a.waiting, a.newCommands = append(a.newCommands.proposals(), a.waiting...), nil
		return
	}
	blockers, isNear := r.upgrades.nearActivation(now)
	all, bytes := a.newCommands, int64(0)
	a.newCommands = all[:0]
	for _, c := range all {
		size := proposalSize(len(c.Command))
		switch {
		case !isNear:
			a.reject(c.proposal, c.rejection)
		case now >= c.deadline():
			a.reject(c.proposal, fmt.Errorf("%w; the command has waited %v for %s", c.rejection, newCommandWaitMax, describeWait(blockers)))
		case len(a.newCommands) == newCommandsMax || a.crowdsOutOthers(bytes+size):
			a.reject(c.proposal, fmt.Errorf("%w; the leader has no capacity for another command that waits for %s", c.rejection, describeWait(blockers)))
		default:
			a.newCommands, bytes = append(a.newCommands, c), bytes+size
		}
	}
	clear(all[len(a.newCommands):])
}

// crowdsOutOthers reports whether new commands of this total size could make the leader refuse other proposals as busy.
// Many groups may wait at once, so a group also gives way if its server has used half of its limit.
func (a *admission) crowdsOutOthers(bytes int64) bool {
	group, server := &a.r.bounds.uncommitted, &a.r.shared.bounds.uncommitted
	return bytes > group.Max/newCommandsShare || server.wouldExceed(server.Max/2)
}

func describeWait(blockers []wire.UpgradeBlocker) string {
	if len(blockers) == 0 {
		return "the activation, which the leader has begun"
	}
	return "the state check that precedes the activation: " + describeBlockers(blockers)
}

// noteFloor rejects the new commands whose client has given up, as the floor of its later command shows. Their session would
// refuse them anyway. A caller that keeps retrying with a short timeout would otherwise take every place.
func (a *admission) noteFloor(later *proposal) {
	if len(a.newCommands) > 0 && later.Kind == raft.KindCommand && later.Session != 0 {
		a.rejectAbandoned(func(c *newCommand) bool { return c.Session == later.Session && c.Sequence < later.Floor })
	}
}

func (a *admission) rejectAbandoned(isAbandoned func(*newCommand) bool) {
	a.newCommands = slices.DeleteFunc(a.newCommands, func(c newCommand) bool {
		if !isAbandoned(&c) {
			return false
		}
		a.reject(c.proposal, c.rejection)
		return true
	})
}

// hasOwnItems reports whether a sorted schema has every item of this server that a command may need.
func (u *upgrades) hasOwnItems(schema []string) bool {
	rules := u.newestRules()
	return !slices.ContainsFunc(u.own.under(rules).Schema, func(item string) bool {
		return !hasItem(schema, item) && !isPremature(item, rules) && !wire.IsNameItem(item)
	})
}

// nearActivation reports whether the leader expects to activate its program's schema without an operator or a restart. If so,
// blockers has the members for which it still waits.
func (u *upgrades) nearActivation(now time.Duration) (blockers []wire.UpgradeBlocker, isNear bool) {
	l, active := &u.leader, u.newestRules()
	if u.hasOwnItems(active.Schema) {
		return nil, true // The entry is in the log.
	}
	if u.r.role != raft.RoleLeader || !active.Finalized() || active.Held || l.trial.err != nil {
		return nil, false
	}
	programs, complete := u.memberPrograms()
	for _, p := range programs {
		switch {
		case p.report == nil && u.expectsReport(now, p.id):
			blockers = append(blockers, wire.UpgradeBlocker{Server: p.id, Reason: "it has not reported its program yet"})
		case p.report == nil, !p.report.implements(active.Version), !u.hasOwnItems(p.report.Schema):
			return nil, false
		}
	}
	if complete && hasLastingDoubt(programs) {
		return nil, false
	}
	return append(blockers, l.doubted...), true
}

// expectsReport reports whether a member's report is probably on its way, because the member or this leader has just started.
func (u *upgrades) expectsReport(now time.Duration, id raft.ServerID) bool {
	since := u.leader.electedAt
	for i := range u.peers {
		if p := &u.peers[i]; p.id == id {
			since = max(since, p.firstAt)
		}
	}
	return now < since+u.r.timeoutMax()
}
