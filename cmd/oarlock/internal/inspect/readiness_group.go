package inspect

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/fitness"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// This file finds the obstacles to a rollout that no single replica shows: broken links, and builds that differ.

// checkTogether looks for those obstacles in a group whose checked members are ready. It asks the members again only if
// there is a sign of one.
func (r Readiness) checkTogether(ctx context.Context, at *LeaderReport, ready []ReadyMember) *notReadyError {
	addresses := make(map[raft.ServerID]string)
	for _, m := range at.Members.Membership.Members() {
		if at.isInContact(m) {
			addresses[m.ID] = r.clientAddress(m)
		}
	}
	toRunning := func(l wire.BrokenLink) bool { return addresses[raft.ServerID(l.Server)] != "" }
	if len(at.Group.Checks.Differences) == 0 &&
		!slices.ContainsFunc(ready, func(m ReadyMember) bool { return slices.ContainsFunc(m.brokenLinks, toRunning) }) {
		return nil
	}
	group := at.Group.Group
	why := r.obstaclesOfGroups(slices.Collect(r.AskEach(addresses, group, StatusTimeout)))[group]
	if why == nil || !why.permanent {
		return why
	}
	// The difference may date from before a restart with another program, so only a new check makes it final.
	succeeded, repeated := r.compared.Load(group)
	if !repeated {
		r.compared.Store(group, r.runCheck(ctx, group))
	}
	why.permanent = succeeded == true
	return why
}

func (r Readiness) runCheck(ctx context.Context, group raft.GroupID) (succeeded bool) {
	return admin.Of(r.Client).CheckGroups(ctx, admin.GroupList{IDs: []raft.GroupID{group}}, client.CheckNow)[0].Err == nil
}

// obstaclesOfGroups returns an obstacle for each group that has one.
func (r Readiness) obstaclesOfGroups(answers []Answer) map[raft.GroupID]*notReadyError {
	obstacles := make(map[raft.GroupID]*notReadyError)
	for _, g := range health.Judge(r.reportsWithNewLinks(answers)).Groups {
		for _, m := range g.Members {
			if m.LinkDefect != "" {
				obstacles[g.Group] = &notReadyError{server: m.ID, reason: m.LinkDefect, detail: "; their logs show why"}
			}
		}
	}
	builds, differences := make(map[raft.GroupID]map[raft.ServerID]uint64), make(map[raft.GroupID][]wire.Difference)
	unconfirmed := make(map[raft.GroupID][]raft.ServerID)
	for _, a := range answers {
		for i := range a.Status.Groups {
			g := &a.Status.Groups[i]
			if builds[g.Group] == nil {
				builds[g.Group] = make(map[raft.ServerID]uint64)
			}
			builds[g.Group][a.Status.Server] = g.Checks.Build
			if g.Checks.ReplayUnchecked != "" && !g.Checks.ReplayPending {
				unconfirmed[g.Group] = append(unconfirmed[g.Group], a.Status.Server)
			}
			if g.Role == raft.RoleLeader.String() {
				differences[g.Group] = g.Checks.Differences
			}
		}
	}
	for group := range differences {
		id := fitness.AfterReplay(differences[group], builds[group], unconfirmed[group])
		if j := fitness.Judge(fitness.Replica{ReplayDiffers: id != 0}); j.Gate != fitness.Proceed {
			obstacles[group] = &notReadyError{server: id, reason: j.GateReason, detail: replayAdvice, permanent: j.Gate == fitness.Stop}
		}
		sides := fitness.BetweenBuilds(differences[group], builds[group])
		if j := fitness.Judge(fitness.Replica{BuildsDiffer: sides != nil}); j.Gate != fitness.Proceed {
			obstacles[group] = &notReadyError{server: sides[0][0], reason: j.GateReason, detail: buildsAdvice(sides), permanent: j.Gate == fitness.Stop}
		}
	}
	return obstacles
}

// reportsWithNewLinks is like replicaReports, but until r.patientUntil a link counts as broken at any age. Otherwise a
// server that has just restarted would be ready before its links have been judged.
func (r Readiness) reportsWithNewLinks(answers []Answer) []wire.ReplicaReport {
	reports := replicaReports(answers, r.Config.Timing.ElectionTimeoutMax)
	if time.Now().After(r.patientUntil) {
		return reports
	}
	broken := make(map[raft.StoreID][]uint64)
	for _, a := range answers {
		for _, l := range a.Status.BrokenLinks {
			broken[a.Status.Store] = append(broken[a.Status.Store], l.Server)
		}
	}
	for i := range reports {
		reports[i].BrokenLinks = broken[reports[i].Store]
	}
	return reports
}

const replayAdvice = ": it has executed old entries with a new program, and differs from another server with that program; " +
	"give no further server the new program, restart every server that has it with the previous one, and then run `oarlock verify`; " +
	"if the difference is older than the rollout, `oarlock verify --dismiss` lets it go on"

func buildsAdvice(sides [][]raft.ServerID) string {
	var names []string
	for _, side := range sides {
		names = append(names, fmt.Sprintf("servers %v", side))
	}
	return fmt.Sprintf(": %s run different builds; give no further server the new program, and finish going back: "+
		"restart every server that has it with the previous one, and then run `oarlock verify`", strings.Join(names, " and "))
}
