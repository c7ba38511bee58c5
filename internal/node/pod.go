package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/raft"
)

// joinAttemptTimeout limits one request to become a member, so that the reason for a delay appears in the status. The
// leader continues a change that it has begun, and the next attempt waits for the same change.
const joinAttemptTimeout = time.Minute

// podTasks tracks the background tasks of a node that runs in a Kubernetes pod. Other nodes do not use it.
type podTasks struct {
	running sync.WaitGroup
	joined  chan struct{}         // closed when the server is a member; nil if it had no join to finish
	joinErr atomic.Pointer[error] // the error of the last failed attempt to join
}

// startPodTasks starts the pod's background tasks, which join the cluster and maintain the volume. They end when the node
// closes or stops.
func (n *Node) startPodTasks() error {
	joining, err := n.spec.Self.Dir.Joining()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(n.closing)
	if joining {
		n.pod.joined = make(chan struct{})
		n.pod.running.Go(func() { n.joinAsPod(ctx) })
	}
	n.pod.running.Go(func() {
		defer cancel()
		n.maintainVolume(ctx)
	})
	return nil
}

// joinAsPod asks the leader to add this server, or to replace its lost store. The leader refuses a replacement while
// the old store is reachable, and commits it only with a majority of the old members.
func (n *Node) joinAsPod(ctx context.Context) {
	for {
		attempt, cancel := context.WithTimeout(ctx, joinAttemptTimeout)
		err := n.Join(attempt, n.spec.otherClientAddresses(), true)
		cancel()
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			err = fmt.Errorf("the server has not joined the cluster yet, and keeps trying: %w", err)
			n.pod.joinErr.Store(&err)
		}
		n.Server().SetProblem("join", err)
		if err == nil {
			close(n.pod.joined)
			return
		}
		if !sleep(ctx, repairRetryDelay) {
			return
		}
	}
}

// WaitJoined waits until a pod that started with an empty volume is a member. For other nodes it returns at once.
func (n *Node) WaitJoined(ctx context.Context) error {
	if n.pod.joined == nil {
		return nil
	}
	select {
	case <-n.pod.joined:
	case <-n.done:
		return n.stopErr
	case <-ctx.Done():
	}
	select {
	case <-n.pod.joined:
		return nil
	default:
	}
	cause := context.Cause(ctx)
	if errors.Is(cause, context.DeadlineExceeded) {
		cause = health.ErrTimeout
	}
	if last := n.pod.joinErr.Load(); last != nil {
		return fmt.Errorf("%w: %s", cause, (*last).Error())
	}
	return fmt.Errorf("%w: the server has not joined the cluster yet", cause)
}

// maintainVolume keeps the members in the volume's cluster file current, and deletes an old damaged store.
func (n *Node) maintainVolume(ctx context.Context) {
	var saved []raft.Member
	for {
		run := n.current.Load()
		status, _ := run.GroupStatus(raft.DefaultGroup)
		err := n.spec.expireDamagedStore(run.opened.logger)
		// Save nothing until the membership includes this store: a new store first replays old memberships, which must not
		// replace the saved members.
		_, member := status.Membership.Find(n.id, run.Status().Identity.Store)
		if members := status.Membership.Members(); member && !slices.Equal(members, saved) {
			saveErr := n.spec.Pod.Save(n.spec.Cluster, members, len(n.spec.Server.Group.Founders) > 0)
			err = errors.Join(err, saveErr)
			if saveErr == nil {
				saved = members
			}
		}
		if err != nil {
			err = fmt.Errorf("cannot update the volume %s: %w", n.spec.Pod.Volume, err)
		}
		run.SetProblem("volume", err)
		select {
		case <-ctx.Done():
			return
		case <-n.done:
			return
		case <-time.After(peersInterval):
		}
	}
}
