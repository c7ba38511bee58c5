package replica

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// An activation and a rise end the way back to the previous program. Each replica therefore judges whether it may still need
// that program, and tells its leader (design/upgrades.md#permits).

// obstacle is the reason why a replica is not ready for that.
type obstacle uint8

const (
	obstacleNone obstacle = iota
	obstacleStopped
	obstacleHeld
	obstacleInDoubt
	obstacleBuildDiffers
	obstacleStateDiffers
	// The remaining obstacles need only time.
	obstacleReplaying
	obstacleComparing
	obstacleUnchecked
)

var obstacleTexts = [...]string{
	obstacleStopped: "its replica has stopped after a failure: see `oarlock status`",
	obstacleHeld:    "it is held: run `oarlock upgrade release`",
	obstacleInDoubt: "its state differs from the previous program's, or is in doubt: follow the advice of `oarlock status`, " +
		"and start the previous program",
	obstacleBuildDiffers: "its state hash has differed from that of the previous program: start that program, or, if only " +
		"the hash function has changed, run `oarlock verify --dismiss`",
	obstacleStateDiffers: "the replicas have not agreed in the latest state check: run `oarlock verify`",
	obstacleReplaying:    "it has not executed its log yet",
	obstacleComparing:    "it is still comparing its replay with the previous program's",
	obstacleUnchecked:    "its state has not been compared with that of all members since its start",
}

// readinessReport is the part of a programReport by which the leader ends the way back. It is zero if the member is ready.
type readinessReport struct {
	Obstacle    string `msgpack:"obstacle,omitempty"`
	EndsSoon    bool   `msgpack:"ends_soon,omitempty"` // the obstacle needs only time
	NeedsCheck  bool   `msgpack:"needs_check,omitempty"`
	ReloadLoses string `msgpack:"reload_loses,omitempty"` // why a reload of the state would lose data
}

// readiness is what a replica has learned in this process run.
type readiness struct {
	hasReplayed bool // it stays true while the group has no leader
	isChecked   bool // since the state was last restored, a check has covered all full members, or found a difference
	hasAgreed   bool // all hashes of the latest such check were equal
	published   obstacle
	isBlocking  bool // the leader was told of a lasting obstacle

	// previous is the build of a peer in the first check with this replica's hash, or this replica's own if there was no other.
	previous            uint64
	differsFromPrevious bool
}

// compareBuilds remembers a difference from the previous program, for a machine that has no seals. At the end of a
// faulty rollout, all its replicas may agree again, on the wrong state.
func (s *readiness) compareBuilds(own *wire.CheckReport, reports []wire.CheckReport) {
	if !own.Hashed || len(reports) < 2 {
		return
	}
	if s.previous == 0 {
		s.previous = own.Build
		if k := slices.IndexFunc(reports, func(peer wire.CheckReport) bool { return peer.Build != own.Build }); k >= 0 {
			s.previous = reports[k].Build
		}
	}
	isPrevious := func(peer wire.CheckReport) bool { return peer.Hashed && peer.Build == s.previous }
	agrees := func(peer wire.CheckReport) bool { return isPrevious(peer) && compare.SameState(own, &peer) }
	if s.previous != own.Build && slices.ContainsFunc(reports, isPrevious) {
		s.differsFromPrevious = !slices.ContainsFunc(reports, agrees)
	}
}

// dismiss accepts a difference from the previous program.
func (s *readiness) dismiss() { s.differsFromPrevious = false }

func (s *readiness) noteRestore() { s.isChecked, s.hasAgreed = false, false }

// noteCheck takes the verdict from a check in which this replica has reported its current state.
func (u *upgrades) noteCheck(check *wire.CheckRequest, members raft.Membership) {
	asSealed := u.r.seals.enabled && u.r.applier.Rules().Finalized()
	if agree, isDecided := compare.AllAgree(check, members, asSealed); isDecided {
		u.readiness.isChecked, u.readiness.hasAgreed, u.changed = true, agree, true
	}
}

// isHeld reports whether an operator holds the group.
func (u *upgrades) isHeld() bool {
	rules := u.r.applier.Rules()
	return rules.Held || u.levelZero.held && !rules.Finalized()
}

// keepsLevel reports whether the group rises only on request.
func (u *upgrades) keepsLevel() bool { return u.isHeld() || u.r.group.InternalKeepsLevel }

func (u *upgrades) hasHigherLevel() bool { return u.r.applier.Rules().Level < u.own.LevelMax }

// needsCheck reports whether a rise or an activation needs a state check that this replica lacks. One that disagreed is repeated, because the
// member that differed may have been removed since.
func (u *upgrades) needsCheck() bool {
	r := u.r
	if u.readiness.hasAgreed || !r.checks.hasHasher || !u.hasHigherLevel() && !r.seals.enabled || r.checkLeader.isAlone() {
		return false
	}
	isOther := func(m raft.Member) bool { return !r.isSelf(m) && !r.isWitness(m) }
	return slices.ContainsFunc(r.membership.Members(), isOther)
}

// ownObstacle returns the most serious reason why this replica may still need the previous program.
func (u *upgrades) ownObstacle() obstacle {
	r, s := u.r, &u.readiness
	if !s.hasReplayed {
		s.hasReplayed = r.seals.hasCaughtUp() && r.applied >= u.storedCommit
	}
	switch {
	case r.witness.on, errors.Is(r.stopErr, wire.ErrClosed):
		return obstacleNone
	case r.stopErr != nil:
		return obstacleStopped
	case r.findings.hasFinding() || r.findings.listed != nil:
		return obstacleInDoubt
	case s.differsFromPrevious:
		return obstacleBuildDiffers
	case s.isChecked && !s.hasAgreed && !r.checkLeader.isAlone():
		return obstacleStateDiffers
	case !s.hasReplayed || !r.hasState():
		return obstacleReplaying
	case r.seals.enabled && (r.seals.isPending() || r.findings.isInDoubt()):
		return obstacleComparing
	case u.needsCheck():
		return obstacleUnchecked
	}
	return obstacleNone
}

// reportReadiness returns this member's part in the decision to end the way back.
func (u *upgrades) reportReadiness() readinessReport {
	r := u.r
	if !u.hasHigherLevel() && !r.seals.enabled || r.witness.on {
		return readinessReport{}
	}
	own := u.ownObstacle()
	report := readinessReport{Obstacle: obstacleTexts[own], EndsSoon: own >= obstacleReplaying, NeedsCheck: u.needsCheck()}
	if own == obstacleInDoubt {
		report.Obstacle = "its state differs from the previous program's, or is in doubt: " + r.findings.problem().Error()
	}
	if !u.hasHigherLevel() {
		return report
	}
	if r.group.ID == raft.DefaultGroup && own == obstacleNone {
		report.Obstacle = r.shared.obstacles.describeFirst()
	}
	if problems := r.applier.Inspection().Problems; len(problems) > 0 {
		report.ReloadLoses = problems[0]
	} else if r.quarantine.findings.Restore != 0 {
		report.ReloadLoses = "a restore has changed its state: run `oarlock verify`"
	}
	return report
}

// groupObstacles has the obstacles of a server's other groups. The default group waits for them, because a server cannot go
// back once that group has risen.
type groupObstacles struct {
	unopened func() raft.GroupID // returns a stored group that is not open, or 0; nil if the replicas run without a Server

	mu     sync.Mutex
	groups map[raft.GroupID]obstacle
}

// blocksActivation reports whether an obstacle of this replica keeps the group from activating anything, and whether that lasts.
func (u *upgrades) blocksActivation() (blocks, lasts bool) {
	if !u.r.seals.enabled {
		return false, false
	}
	own := u.ownObstacle()
	return own != obstacleNone, own != obstacleNone && own < obstacleReplaying
}

// turn tells the leader of a lasting obstacle. The leader asks about the others itself, if an activation is due.
func (u *upgrades) turn(time.Duration) {
	if _, lasts := u.blocksActivation(); lasts != u.readiness.isBlocking {
		u.readiness.isBlocking = lasts
		u.reportChange()
	}
}

// publishObstacle updates this group's element of the server's groupObstacles.
func (u *upgrades) publishObstacle() {
	r, own := u.r, obstacleNone
	if errors.Is(r.stopErr, wire.ErrClosed) && r.shared.obstacles.unopened != nil {
		return // The Server withdraws the obstacle once it lists the group as unopened.
	}
	defaultMayRise := r.shared.levelLimit.level.Load() < wire.LevelMax
	// A replica that started without entries has no state from the previous program.
	if defaultMayRise && r.group.ID != raft.DefaultGroup && !u.startedEmpty {
		own = u.ownObstacle()
		if u.isHeld() && r.stopErr == nil {
			own = obstacleHeld
		}
	}
	if own != obstacleNone && u.hasLeftGroup() { // No leader would ever end its obstacle, and no group needs its state.
		own = obstacleNone
	}
	if own != u.readiness.published {
		u.readiness.published = own
		r.shared.obstacles.set(r.group.ID, own)
	}
}

// hasLeftGroup reports whether this replica's store has been removed from its group, or replaced.
func (u *upgrades) hasLeftGroup() bool {
	r := u.r
	if members := r.membership.Members(); len(members) > 0 && !slices.ContainsFunc(members, r.isSelf) {
		return true
	}
	refusal := r.node.Status().Refused.Reason
	return refusal == raft.RefusalRemoved || refusal == raft.RefusalUnrecognizedStore
}

func (o *groupObstacles) set(group raft.GroupID, own obstacle) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case own == obstacleNone:
		delete(o.groups, group)
	case o.groups == nil:
		o.groups = map[raft.GroupID]obstacle{group: own}
	default:
		o.groups[group] = own
	}
}

// describeFirst describes the most serious obstacle, or returns "".
func (o *groupObstacles) describeFirst() string {
	// Ask this first: a group publishes its obstacle before it counts as open.
	if o.unopened != nil {
		if group := o.unopened(); group != 0 {
			return fmt.Sprintf("in group %d, its replica is not open, so its program is not checked: open that group", group)
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.groups) == 0 {
		return ""
	}
	first := slices.MinFunc(slices.Collect(maps.Keys(o.groups)), func(a, b raft.GroupID) int {
		return cmp.Or(cmp.Compare(o.groups[a], o.groups[b]), cmp.Compare(a, b))
	})
	return fmt.Sprintf("in group %d, %s", first, obstacleTexts[o.groups[first]])
}
