package inspect

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// newStoreAdvice says how a member whose data directory is empty replaces its recorded store.
func newStoreAdvice(fromList bool, recorded raft.StoreID) string {
	if fromList {
		return fmt.Sprintf("start it with Options.ReplaceDisk (member.replace_store = %q in the settings file)", recorded)
	}
	return "run `oarlock join`, start the server, and run `oarlock member replace`"
}

// restoreAdvice says how these servers start from a backup.
func restoreAdvice(answers []Answer) string {
	if slices.ContainsFunc(answers, func(a Answer) bool { return a.FromList }) {
		return "Options.InitialBackup (start.from_backup in the settings file)"
	}
	return "`oarlock init --from-backup`"
}

// noLeaderAdvice returns what to append to the error for groups without a leader, or "".
func noLeaderAdvice(answers []Answer) string {
	const failedCommand = "`oarlock log dump` shows that command, and docs/failures/messages.md says how to continue"
	var stopped, waiting, silent []raft.ServerID
	for _, a := range answers {
		switch {
		case a.Err != nil:
			silent = append(silent, a.ID)
		case a.Waiting:
			waiting = append(waiting, a.ID)
		case slices.ContainsFunc(a.Status.Groups, func(g client.GroupStatus) bool { return g.Fenced != "" }):
			stopped = append(stopped, a.ID)
		}
	}
	switch {
	case len(stopped) > 0:
		return fmt.Sprintf("; servers %v have stopped after the failure in the NOTE column. If the state machine has failed at a command, %s", stopped, failedCommand)
	case len(waiting) > 0 && len(waiting)+len(silent) < len(answers):
		return fmt.Sprintf("; servers %v have no store yet, and the NOTE column says what they wait for; %s", waiting, wire.LostMajorityAdvice)
	case len(waiting) > 0:
		return fmt.Sprintf("; servers %v have no store yet, and the NOTE column says what they wait for", waiting)
	case len(silent) > 0:
		return fmt.Sprintf("; servers %v do not answer: start them, because a shorter list removes no member; %s. "+
			"If their logs say that the state machine has failed at a command, %s", silent, wire.LostMajorityAdvice, failedCommand)
	}
	return ""
}

// ExplainSilentLearners adds advice to the error of a command that needs all members, if a learner does not answer the
// leader. A spare leaves such a learner behind, in a cluster that is otherwise healthy.
func (c Cluster) ExplainSilentLearners(err error) error {
	leader := c.SearchLeader(raft.DefaultGroup).Leader
	if leader == nil {
		return err
	}
	g, _ := leader.Group(raft.DefaultGroup)
	for _, p := range g.Progress {
		learns := slices.ContainsFunc(g.Membership.Membership.Learners, func(m raft.Member) bool { return m.ID == p.ID })
		if learns && p.Silent >= c.ElectionTimeout(*leader) {
			err = fmt.Errorf("%w; learner %d does not answer the leader: start it, or, if it is gone for good, run `oarlock member remove %s %[2]d`",
				err, p.ID, shell.Word(c.Config.Path()))
		}
	}
	return err
}
