package engine

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// upgradePlan lists the releases of the application, and when the operator installs them.
type upgradePlan struct {
	programs []program     // oldest first; empty if all servers run plainProgram
	initial  []int         // by server: its initial index into programs; repeats for additional servers
	complete int           // index of the program that the recovery phase installs to finish the upgrade
	steps    []upgradeStep // sorted by time
}

// plainProgram has no versions, no schema and no admission check.
var plainProgram = program{}

// upgradeStep restarts a server with another program or, if action is set, sends that action to a group.
type upgradeStep struct {
	at, downFor     time.Duration
	server, program int // zero-based indexes of the server and of the program to install
	action          server.UpgradeAction
	group           int // zero-based index of the group
}

var actionNames = [...]string{
	server.UpgradeFinalize: "finalize", server.UpgradeFinalizeHeld: "finalize and hold", server.UpgradeHold: "hold", server.UpgradeRelease: "release",
	server.UpgradeLevel2: "raise the level",
}

// String describes the step in one line.
func (s *upgradeStep) String() string {
	if s.action != server.UpgradeShow {
		return fmt.Sprintf("at %v: UPGRADE action for group %d: %s", s.at, s.group+1, actionNames[s.action])
	}
	return fmt.Sprintf("at %v: UPGRADE of server %d to program %d, down for %v", s.at, s.server+1, s.program, s.downFor)
}

// addUpgrades gives a third of the plans several releases, rolling upgrades, downgrades and upgrade actions.
func (p *Plan) addUpgrades(r *rand.Rand) {
	if r.IntN(3) != 0 {
		return
	}
	u := &p.upgrade
	u.programs, u.complete = newReleases(r), 3
	keepsLevel := r.IntN(2) == 0
	first := pick(r, 0, 1, 1, 1, 2, 3)
	for range p.Servers + p.Spares {
		u.initial = append(u.initial, first+r.IntN(4)/3)
	}
	last, at := min(first+1+r.IntN(3), len(u.programs)-1), randomDuration(r, p.Trouble/4)
	gap := p.Trouble * 3 / 2 / time.Duration((last-first)*len(u.initial)+1)
	install := func(server, program int) {
		at += randomDuration(r, gap)
		down := randomDuration(r, pick(r, 1, p.HeartbeatInterval, 3*p.ElectionTimeoutMax))
		u.steps = append(u.steps, upgradeStep{at: at, downFor: down, server: server, program: program})
	}
	for next := first + 1; next <= last; next++ {
		order := r.Perm(len(u.initial))
		for k, server := range order {
			install(server, next)
			if r.IntN(5) == 0 { // Downgrade one server, before or after the new version is activated.
				install(order[r.IntN(k+1)], next-1)
			}
		}
	}
	for range 1 + r.IntN(6) {
		action := pick(r, server.UpgradeFinalize, server.UpgradeFinalize, server.UpgradeFinalizeHeld, server.UpgradeHold, server.UpgradeRelease)
		u.steps = append(u.steps, upgradeStep{at: randomDuration(r, p.Trouble), action: action, group: r.IntN(p.Groups)})
	}
	p.addLevels(r, keepsLevel)
	sortBy(u.steps, func(s *upgradeStep) time.Duration { return s.at })
}

// addLevels limits the first releases to levels 1 and 2, may make the later ones layers, and asks for level 2. With
// keepsLevel, some of the releases raise no level by themselves.
func (p *Plan) addLevels(r *rand.Rand, keepsLevel bool) {
	u := &p.upgrade
	firstWithLevel2, layer := 1+r.IntN(u.complete), r.IntN(4) > 0
	for i := range u.programs {
		if i < firstWithLevel2 {
			u.programs[i].level = 1
		} else {
			u.programs[i].layer = layer
		}
	}
	for range r.IntN(3) {
		u.steps = append(u.steps, upgradeStep{at: randomDuration(r, p.Trouble), action: server.UpgradeLevel2, group: r.IntN(p.Groups)})
	}
	for i := range r.IntN(u.complete - firstWithLevel2 + 1) {
		u.programs[firstWithLevel2+i].level = 2
	}
	if keepsLevel {
		for i := range pick(r, 2, 2, 3, 3, len(u.programs)) {
			u.programs[i].keepsLevel = true
		}
	}
	if r.IntN(3) == 0 { // A hold before the upgrade, often at level 0.
		u.steps = append(u.steps, upgradeStep{at: randomDuration(r, p.Trouble/4), action: server.UpgradeHold, group: r.IntN(p.Groups)})
	}
}

// newReleases returns five releases of the application. The first two differ at most in their level (addLevels), and the
// last no longer implements version 1.
func newReleases(r *rand.Rand) []program {
	list := []program{
		{lowest: 1, highest: 1, schema: []string{"a", "b"}},
		{lowest: 1, highest: 1, schema: []string{"a", "b"}},
		{lowest: 1, highest: 2, schema: []string{"a", "b", "c"}},
		{lowest: 1, highest: 3, schema: []string{"a", "c", "d"}},
		{lowest: 2, highest: 3, schema: []string{"a", "c", "d"}},
	}
	versioned, typed, admits := r.IntN(4) > 0, r.IntN(2) == 0, r.IntN(3) > 0
	for i := range list {
		p := &list[i]
		p.number, p.admits = i, admits
		if !versioned {
			p.lowest, p.highest = 0, 0
		}
		if !typed {
			p.schema = nil
		}
	}
	return list
}

// initialProgram returns the first program of the host with the given number.
func (u *upgradePlan) initialProgram(number int) *program {
	if len(u.programs) == 0 {
		return &plainProgram
	}
	return &u.programs[u.initial[(number-1)%len(u.initial)]]
}

func (w *world) scheduleUpgrades() {
	for i := range w.plan.upgrade.steps {
		s := &w.plan.upgrade.steps[i]
		w.at(startTime+s.at, func() {
			switch {
			case w.faultsEnded:
			case s.action != server.UpgradeShow:
				w.sendUpgradeAction(s.group%w.plan.Groups, s.action, 0)
			case w.userOracle == nil || w.userOracle.mayUpgrade():
				w.installStep(s)
			}
		})
	}
}

// installStep installs a program on a server, and on the servers that have replaced it.
func (w *world) installStep(s *upgradeStep) {
	for h := w.hosts[s.server%len(w.hosts)]; h != nil; h = h.replacement {
		h.install(&w.plan.upgrade.programs[s.program], min(s.downFor, startTime+w.plan.Trouble-w.now))
	}
}

// install replaces the server's program, and restarts the server if it is running.
func (h *host) install(p *program, downFor time.Duration) {
	h.world.traceBoth("UPGRADE: server %v gets program %d", h, p.number)
	h.program = p
	h.kill(downFor)
}

// sendUpgradeAction sends an action to the leader, and checks that a successful one has been committed.
func (w *world) sendUpgradeAction(g int, action server.UpgradeAction, tries int) {
	o, r := w.oracle.groups[g], w.claimedLeader(g)
	retry := func() {
		if tries < adminTriesMax && !w.faultsEnded {
			w.after(w.plan.ElectionTimeoutMin, func() { w.sendUpgradeAction(g, action, tries+1) })
		}
	}
	if r == nil || w.faultsEnded && tries > 0 {
		retry()
		return
	}
	w.traceBoth("UPGRADE action to server %v: %s group %d", r.host, actionNames[action], o.group)
	o.actionsSent[action] = true
	r.actionsOpen[action]++
	known, holder := len(o.rules), r.host.member()
	r.inputs.Upgrade(action, w.completeLater(func(_ []byte, err error) {
		w.traceFull("UPGRADE action answered: %s", firstLine(err))
		if err == nil || errors.Is(err, server.ErrUpgrade) {
			r.actionsOpen[action]--
		}
		if err != nil {
			retry()
			return
		}
		if action == server.UpgradeHold && len(o.rules) == 0 {
			w.countSituation(sawLevelZeroHeld)
			o.levelZeroHolders = append(o.levelZeroHolders, holder)
			return
		}
		done := func(at rulesAt) bool {
			if action == server.UpgradeLevel2 {
				return at.Level >= 2
			}
			return action == server.UpgradeFinalize || at.Held == (action != server.UpgradeRelease)
		}
		if !slices.ContainsFunc(o.rules[known:], done) && (known > 0 || action != server.UpgradeRelease) {
			w.fail(checkHold, "group %d reports the action %q as done, but has committed no entry for it", o.group, actionNames[action])
		}
	}))
	r.scheduleTurn()
}

// raceFirstReport proposes a command at the leader if m is a restarted server's first notice. That notice reports the
// server's versions, so the leader may activate a new version while the command is in the admission check.
func (r *replica) raceFirstReport(m *raft.Message) {
	if m.Type != raft.MessageNotice || r.noticeSent || r.host.world.racesEnded {
		return
	}
	r.noticeSent = true
	if leader := r.host.world.claimedLeader(int(r.group - 1)); leader != nil && leader.machine.program.admits && r.host.incarnation > 1 {
		leader.proposeLocally()
	}
}

var neededVersionPattern = regexp.MustCompile(`start a program that implements version (\d+)|it needs level (\d+)`)

// handleVersionStop reports whether a replica has stopped for a valid reason: its program lacks a version or a level that
// the group has activated. If so, it installs a program that has it, as an operator would.
func (h *host) handleVersionStop(r *replica, why error) bool {
	w, u := h.world, &h.world.plan.upgrade
	found := neededVersionPattern.FindStringSubmatch(firstLine(why))
	if found == nil {
		return false
	}
	needed, err := strconv.ParseUint(found[1]+found[2], 10, 64)
	p, active := r.machine.program, r.oracle.activeRules()
	lacks := !p.implements(needed) && needed <= active.Version
	if found[2] != "" {
		lacks = p.levelMax() < needed && needed <= active.Level
	}
	if err != nil || !lacks {
		return false
	}
	w.countSituation(sawVersionStop)
	h.program = &u.programs[u.complete]
	if w.faultsEnded {
		h.after(0, func() { h.kill(0) })
	}
	return true
}

// replaceUnfitPrograms replaces every server's program that may be unable to execute the log. It runs at the start of the
// recovery phase.
func (w *world) replaceUnfitPrograms() {
	u := &w.plan.upgrade
	for _, h := range w.hosts {
		unfit := func(o *groupOracle) bool {
			p, active := h.program, o.activeRules()
			if p.lowest > 1 && (!h.up || h.replicas[o.group-1].seen.needsSnapshot || h.replicas[o.group-1].machine.count == 0) {
				return true
			}
			return !p.implements(active.Version) || !p.implements(max(o.versionAppended, 1)) ||
				p.levelMax() < o.levelAppended
		}
		if len(u.programs) > 0 && h.program.number != u.complete && slices.ContainsFunc(w.oracle.groups, unfit) {
			h.install(&u.programs[u.complete], 0)
		}
	}
}

// pendingActivation names a group that has not activated a version or schema that all its members support, or returns "".
func (w *world) pendingActivation() string {
	for g, o := range w.oracle.groups {
		active := o.activeRules()
		if !active.Finalized() || active.Held || !w.allMembersHealthy(g) {
			continue
		}
		members := w.fullMembers(o)
		all := func(ok func(*program) bool) bool {
			for _, m := range members {
				if p := w.hostOf(m).program; !ok(p) {
					return false
				}
			}
			return true
		}
		if all(func(p *program) bool { return p.implements(active.Version + 1) }) {
			return sprintf("group %d stays in version %d, although all members have the next one", o.group, active.Version)
		}
		schema := w.hostOf(members[0]).program.schema
		if len(schema) > 0 && all(func(p *program) bool { return slices.Equal(p.schema, schema) }) && !slices.Equal(schema, active.Schema) {
			return sprintf("group %d keeps the schema %q, although all members have %q", o.group, active.Schema, schema)
		}
	}
	return ""
}

// checkCalmUpgrade completes the upgrade of the first group while nothing fails.
func (w *world) checkCalmUpgrade() {
	u, o, timeout := &w.plan.upgrade, w.oracle.groups[0], w.plan.ElectionTimeoutMax
	w.waitFor(leaderWaitTimeouts*timeout, checkActivates, w.pendingActivation)
	if w.failure != nil || len(u.programs) == 0 || !w.allMembersHealthy(0) || w.userOracle != nil && !w.userOracle.mayUpgrade() {
		return
	}
	membership := o.committedMembership().Membership
	voters, variant := membership.Voters, mixHash(w.plan.Seed, 34)%3
	holds := variant == 0 && len(voters) > 2
	if holds || variant == 2 && o.activeRules().Level < wire.LevelMax {
		w.repeatAction(0, server.UpgradeHold, func() bool { return w.isHeld(o) })
	}
	var leftOut *host // This member is removed instead of upgraded.
	if variant == 1 && len(voters) > 3 && w.userOracle == nil {
		leftOut = w.hostOf(voters[0])
	}
	for _, m := range membership.Members() {
		if h := w.hostOf(m); h.program.number < u.complete && h != leftOut && w.failure == nil {
			h.install(&u.programs[u.complete], 0)
			w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
		}
	}
	w.runUntil(w.now + 2*timeout)
	if leftOut != nil && w.changeCalmly(raft.Change{Kind: raft.ChangeRemove, Member: leftOut.member()}) != nil {
		return
	}
	if r := w.leaderOf(0); holds && r != nil { // Stop a follower, so that its version report is outdated when the hold is released.
		w.hostOf(voters[slices.IndexFunc(voters, func(v raft.Member) bool { return !r.host.isMember(v) })]).kill(4 * timeout)
		w.runUntil(w.now + 2*timeout)
	}
	w.waitFor(leaderWaitTimeouts*timeout, checkActivates, w.pendingActivation)
	if u.programs[u.complete].keepsLevel {
		w.repeatAction(0, server.UpgradeFinalize, func() bool { return o.activeRules().Finalized() })
		w.repeatAction(0, server.UpgradeLevel2, func() bool { return o.activeRules().Level >= 2 })
	}
	if !holds {
		w.checkRiseWaitsForAgreement()
	}
	w.releaseAll()
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
	w.waitFor(leaderWaitTimeouts*timeout, checkActivates, w.pendingActivation)
	w.waitForRises()
	w.waitFor(leaderWaitTimeouts*timeout, checkActivates, w.pendingActivation)
	w.waitForPreferredLeaders()
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
}

// repeatAction resends an upgrade action to group g until done returns true.
func (w *world) repeatAction(g int, action server.UpgradeAction, done func() bool) {
	retryAt, timeout := w.now, w.plan.ElectionTimeoutMax
	w.waitFor(2*leaderWaitTimeouts*timeout, checkActivates, func() string {
		if done() {
			return ""
		}
		if w.now >= retryAt {
			retryAt = w.now + 2*timeout
			w.sendUpgradeAction(g, action, 0)
		}
		return sprintf("the action %q has no effect on group %d", actionNames[action], g+1)
	})
}

// changeCalmly asks the leader of the first group for a membership change, and returns the outcome.
func (w *world) changeCalmly(c raft.Change) error {
	r := w.leaderOf(0)
	if r == nil || w.failure != nil {
		return server.ErrNoLeader
	}
	w.traceBoth("ORDER to server %v: group 1,%s", r.host, describeChanges([]raft.Change{c}))
	err := w.awaitRequest(r, checkChangeCompletes, func(done server.Completion) {
		r.inputs.ChangeMembership(raft.MembershipChange{Changes: []raft.Change{c}}, done)
	})
	w.waitFor(convergenceTimeout, checkChangeCompletes, w.pendingChange)
	w.waitForPreferredLeaders()
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
	return err
}

// checkUnfitServerIsRefused checks that the first group refuses a new voter whose program lacks the active version.
func (w *world) checkUnfitServerIsRefused() {
	u, o := &w.plan.upgrade, w.oracle.groups[0]
	if w.failure != nil || w.userOracle != nil || o.activeRules().Version == 1 || len(w.hosts) >= hostsMax || !w.allMembersHealthy(0) {
		return
	}
	h := w.addHost(hostsMax + 1)
	h.joinsLater, h.program = true, &u.programs[1]
	h.start()
	if w.changeCalmly(raft.Change{Kind: raft.ChangeAddVoter, Member: h.member()}) == nil {
		w.fail(checkUnfitVoter, "group 1 runs version %d, but adds server %v, which has started with only version 1", o.activeRules().Version, h)
	}
}
