package remote

import (
	"context"
	"time"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/progress"
)

// LimitStep limits a step that needs the group's leader (design/clients.md#inner-timeouts). The step ends after limit
// without progress. If ctx has a deadline, a leader's answer to a status request counts as progress. So the step waits
// for a slow leader until that deadline, but still fails after limit if the group has no leader or does not exist.
func (g Group) LimitStep(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	limited, cancel := progress.WithTimeout(ctx, limit)
	if _, hasDeadline := ctx.Deadline(); hasDeadline {
		go g.watchLeader(limited, limit)
	}
	return limited, cancel
}

// watchLeader reports the leader's answers as progress, until ctx ends. It asks only in the second half of limit. An ordinary
// step has ended by then, and a leader that had lost its majority before the step has stepped down.
func (g Group) watchLeader(ctx context.Context, limit time.Duration) {
	for pause := limit / 2; clock.Sleep(ctx, pause); {
		pause = limit / 10
		if g.leaderAnswers(progress.Mute(ctx)) { // The answers of other servers must not extend the step.
			progress.Note(ctx)
			pause = limit / 2
		}
	}
}

// leaderAnswers reports whether a server with a usable state reports itself as the leader. Unlike findLeader, it does not
// then wait for the other servers, because one that hangs could use up the rest of the step's limit.
func (g Group) leaderAnswers(ctx context.Context) bool {
	survey := Survey{
		Question:  Question{Dialer: g.Dialer, Group: g.ID, NeedsGroup: true, Timeout: g.Timeout(), Strict: true},
		Addresses: g.Addresses(), Skip: g.Skip, Discover: EveryMember,
	}
	for a := range survey.Answers(ctx) {
		if a.IsLeader() && a.unfitReason() == "" {
			return true
		}
	}
	return false
}
