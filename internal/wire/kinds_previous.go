package wire

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// A server of 0.11.0 sends no kinds, so this file finds them in its texts. That release searches today's texts for the same
// words, and test/rules/kinds_test.go keeps them there. Delete this file and those tests when PeerReleaseMin passes 0.11.0.

// inferErrorKind returns the kind of an error that has arrived without one.
func inferErrorKind(code Code, text string) Kind {
	has := func(words string) bool { return strings.Contains(text, words) }
	mayQuoteApplication := code == CodeRejected || code.Class() == ClassResult
	switch {
	case code == CodeRollback && has("the backup was made by application"):
		return KindOtherApplication
	case code == CodeRollback && has("is ahead of the cluster"):
		return KindBackupAhead
	case code == CodeUpgrade && has("raise group 1 first"):
		return KindDefaultGroupFirst
	case code == CodeUpgrade && has("it is unreachable or has stopped"):
		return KindMemberUnreachable
	case !mayQuoteApplication && has("this server is quarantined"):
		return KindQuarantined
	}
	return ""
}

// InferKinds completes a status that has arrived without kinds.
func (s *ClientStatus) InferKinds() {
	for _, g := range s.Groups {
		if c := g.Checks; c != nil && c.ReplayKind == "" && strings.Contains(c.ReplayDiffers, "to a table that is not active yet") {
			c.ReplayKind = KindEarlyWrites
		}
	}
	if len(s.Kinds) > 0 {
		return
	}
	for _, problem := range s.Troubles {
		s.Kinds.add(inferProblemKind(problem), problem)
	}
	for _, note := range s.Notes {
		if strings.HasPrefix(note, "a rollback could not confirm that Restore has emptied the state machine") {
			s.Kinds.add(KindMaybeNotEmpty, note)
		}
	}
	for _, report := range s.RestoreReports {
		if strings.HasPrefix(report, "a backup was restored without ") {
			s.Kinds.add(KindDroppedData, report)
		}
	}
}

var cannotOpenGroup = regexp.MustCompile(`^cannot open group (\d+):`)

// inferProblemKind knows only the kinds on which another process acts.
func inferProblemKind(problem string) Kind {
	if found := cannotOpenGroup.FindStringSubmatch(problem); found != nil {
		if group, err := strconv.ParseUint(found[1], 10, 64); err == nil {
			return KindCannotOpen(raft.GroupID(group))
		}
	}
	switch {
	case strings.HasPrefix(problem, "the store is damaged; the server replaces it at its next start"):
		return KindStoreDamaged
	case strings.Contains(problem, "oarlock bootstrap"):
		return KindNeedsBootstrap
	}
	return ""
}
