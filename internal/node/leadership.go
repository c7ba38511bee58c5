package node

import (
	"context"
	"time"

	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/raft"
)

const (
	// changeEventsMax is the size of the event buffer behind Changes. Lost events do no harm, because any remaining event
	// makes the receiver read the whole status again.
	changeEventsMax = 64
	// changePollInterval bounds the delay for changes that produce no event, such as the end of a problem.
	changePollInterval = time.Second
)

// Changes returns a channel that receives a value at once, and again whenever the node's status may have changed. The
// channel is closed when ctx is done or the node has stopped.
func (n *Node) Changes(ctx context.Context) <-chan struct{} {
	changes := make(chan struct{}, 1)
	go func() {
		defer close(changes)
		for n.signalChanges(ctx, n.current.Load(), changes) { //nolint:revive // The condition does all the work.
		}
	}()
	return changes
}

// signalChanges signals the changes of one server. It reports whether that server was replaced.
func (n *Node) signalChanges(ctx context.Context, run *serverRun, changes chan<- struct{}) (replaced bool) {
	subscription := internals.Of(run).Events(changeEventsMax)
	defer subscription.Close()
	poll := time.NewTicker(changePollInterval)
	defer poll.Stop()
	for events := subscription.Events(); ; {
		chans.Notify(changes)
		select {
		case _, open := <-events:
			if !open {
				events = nil
			}
		case <-poll.C:
		case <-run.replaced:
			return true
		case <-n.done:
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// leaderTerm returns the term in which this node leads the default group, or 0 if it is not the leader or is a witness.
func (n *Node) leaderTerm() raft.Term {
	status, ok := n.Server().GroupStatus(raft.DefaultGroup)
	if !ok || status.Role != raft.RoleLeader || status.Fenced != nil || status.Removed || status.Witness {
		return 0
	}
	return status.Term
}

// WaitLeading waits until this node is the leader and has applied all earlier writes, and returns the term. The error
// is the cause of ctx, or Err if the node has stopped.
func (n *Node) WaitLeading(ctx context.Context) (raft.Term, error) {
	watching, stop := context.WithCancel(ctx)
	defer stop()
	for range n.Changes(watching) {
		term, s := n.leaderTerm(), n.Server()
		if term == 0 {
			continue
		}
		// Run a barrier, because a new leader may not have applied its predecessor's entries yet. The barrier fails
		// permanently only if the server stops. The loop then ends, or continues with the server that a repair has opened.
		if retry(ctx, func() error { return s.Barrier(ctx, raft.DefaultGroup) }) == nil && n.leaderTerm() == term {
			return term, nil
		}
	}
	if chans.IsClosed(n.done) {
		return 0, n.stopErr
	}
	return 0, context.Cause(ctx)
}

// WaitDeposed returns nil once this node is not the leader of the given term, even if the reason is that the node has
// stopped. If ctx is done first, it returns the cause of ctx.
func (n *Node) WaitDeposed(ctx context.Context, term raft.Term) error {
	watching, stop := context.WithCancel(ctx)
	defer stop()
	for range n.Changes(watching) {
		if term == 0 || n.leaderTerm() != term {
			return nil
		}
	}
	if n.leaderTerm() != term {
		return nil
	}
	return context.Cause(ctx)
}

// WhileLeader calls work once for each term in which this node leads, and cancels its context when the term ends. It
// returns when ctx is done, when the node stops, or when work fails while the node is still the leader.
func (n *Node) WhileLeader(ctx context.Context, work func(ctx context.Context, term uint64) error) error {
	for ctx.Err() == nil {
		term, err := n.WaitLeading(ctx)
		if err == nil {
			err = n.workDuringTerm(ctx, term, work)
		}
		if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// workDuringTerm calls work and returns when the term has ended. It ignores an error that work returns after the end of
// the term, because the loss of leadership is the likely cause.
func (n *Node) workDuringTerm(ctx context.Context, term raft.Term, work func(context.Context, uint64) error) error {
	leading, stop := context.WithCancel(context.WithValue(ctx, termKey{}, boundTerm{n.clientOptions.Cluster, term}))
	defer stop()
	go func() {
		defer stop()
		_ = n.WaitDeposed(leading, term) // An error means that leading was already cancelled.
	}()
	if err := work(leading, uint64(term)); err != nil && leading.Err() == nil && n.closing.Err() == nil && n.leaderTerm() == term {
		return err
	}
	<-leading.Done()
	return nil
}
