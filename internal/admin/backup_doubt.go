package admin

import (
	"context"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/fitness"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
)

// A backup of a state that may be wrong would replace the last good one (design/backups.md#doubts).

// comparisonWaitMax is how long a backup waits for a server to compare its state. A server keeps an unread backup for a minute.
const comparisonWaitMax = 30 * time.Second

// describeDoubt says why a server's state may be wrong and what to do, or returns "".
func describeDoubt(s *remote.Answer) string {
	switch j := s.Judge(); {
	case j.Source != fitness.Suspect:
		return ""
	case s.Replica().Checks.ReplayKind == wire.KindEarlyWrites: // A check may find all states equal.
		return "has refused writes " + wire.EarlyWriteCause + "; follow the advice of `oarlock status`, and then take a new backup"
	default:
		return j.SourceReason + "; run `oarlock verify`"
	}
}

// awaitVerdict is like describeDoubt, for a server that has opened the backup. It asks again, because the entries that the
// server has executed since the survey may have caused a doubt.
func (b groupBackup) awaitVerdict(ctx context.Context, server *remote.Stream, s remote.Answer) (doubt string, _ error) {
	for began := time.Now(); ; {
		response, err := server.Call(ctx, wire.ClientRequest{Method: wire.MethodStatus, Group: b.servers.ID})
		if err == nil {
			s.Status, err = remote.ParseStatus(response.Result)
		}
		if err != nil {
			return "", err
		}
		switch doubt := describeDoubt(&s); {
		case doubt != "" || !s.Replica().Checks.ReplayPending:
			return doubt, nil
		case time.Since(began) >= comparisonWaitMax:
			return "has not confirmed that its program executes the log like the previous one; run `oarlock member wait`", nil
		case !clock.Sleep(ctx, backupRetryPause):
			return "", context.Cause(ctx)
		}
	}
}

// refuseDoubt returns an error unless there is no doubt, or the caller accepts one.
func (b groupBackup) refuseDoubt(doubt string) error {
	if doubt == "" || b.options.Partial {
		return nil
	}
	return fmt.Errorf("%w: its state may be wrong, because it %s; to save that state anyway, choose a new file, "+
		"and pass --partial or the option of that name", wire.ErrBackup, doubt)
}
