package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

const (
	// scrubReadBytes is the size of one read. After each read, the scrubber pauses scrubPauseFactor times as long as
	// the read took.
	scrubReadBytes, scrubPauseFactor = 1 << 20, 10
	// scrubInterval is the time between two passes over the log.
	scrubInterval = 24 * time.Hour
	// scrubStopTimeout is how long a closing server waits for a read in progress.
	scrubStopTimeout = time.Second
)

// scrubber reads the whole log in the background. It finds damage in old entries while the other servers still have
// intact copies. Without it, the damage could go unnoticed until a second server is damaged, too.
type scrubber struct {
	cancel      context.CancelFunc
	done        chan struct{}
	cleanPasses atomic.Int64 // passes that found no damage
}

// startScrubber starts a scrubber, which calls report if it finds damage. After finding damage, it rereads the log
// whenever first() changes, which signals a compaction. It calls report(nil) once a compaction has removed the damage.
func startScrubber(log persistentlog.PersistentLog, first func() raft.Index, report func(damage error)) *scrubber {
	ctx, cancel := context.WithCancel(context.Background())
	s := &scrubber{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(s.done)
		for damaged := false; ctx.Err() == nil; {
			from, err := first(), readWholeLog(ctx, log)
			if found := errors.Is(err, persistentlog.ErrDamaged); found != damaged && (found || err == nil) {
				damaged = found
				report(err)
			}
			if err == nil {
				s.cleanPasses.Add(1)
			}
			if !damaged {
				clock.Sleep(ctx, scrubInterval)
			}
			for damaged && clock.Sleep(ctx, damageCheckInterval) && first() == from { //nolint:revive // The condition does all the work.
			}
		}
	}()
	return s
}

// readWholeLog reads every entry of every group once, or up to the first damage.
func readWholeLog(ctx context.Context, log persistentlog.PersistentLog) error {
	groups, failure := log.Groups()
	for _, group := range withDefaultGroup(groups) {
		err := readGroupLog(ctx, log, group)
		if errors.Is(err, persistentlog.ErrDamaged) || ctx.Err() != nil {
			return cmp.Or(err, ctx.Err())
		}
		failure = cmp.Or(failure, err) // Check the other groups too: a leader may just have truncated this group's log.
	}
	return failure
}

// readGroupLog reads every entry of a group once. The log may grow, be compacted or be erased meanwhile.
func readGroupLog(ctx context.Context, log persistentlog.PersistentLog, group raft.GroupID) error {
	state, err := log.Load(group)
	for next := state.First; err == nil && next < state.Next; {
		began := time.Now()
		var blocks []raft.Block
		blocks, err = log.Blocks(group, next, state.Next, scrubReadBytes)
		if err == nil {
			next = blocks[len(blocks)-1].Next()
		} else if now, loadErr := log.Load(group); loadErr != nil {
			err = errors.Join(err, loadErr)
		} else if next >= now.Next {
			return nil // The group was destroyed, or its leader has replaced the end of its log.
		} else if next < now.First || errors.Is(err, persistentlog.ErrCompacted) {
			next, err = max(next+1, now.First), nil
		}
		if !clock.Sleep(ctx, scrubPauseFactor*time.Since(began)) {
			return ctx.Err()
		}
	}
	return err
}

// stop waits until the scrubber no longer uses the log. It may be called repeatedly, and on a nil scrubber.
func (s *scrubber) stop() error {
	if s == nil {
		return nil
	}
	s.cancel()
	select {
	case <-s.done:
		return nil
	case <-time.After(scrubStopTimeout):
		return fmt.Errorf("%w: a read of the log is stuck", server.ErrStuck)
	}
}
