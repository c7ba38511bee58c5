package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

// startPodTasks starts the pod's background tasks, which join the cluster and maintain the volume.
func (n *Node) startPodTasks() error {
	joining, err := n.spec.Self.Dir.Joining()
	if err != nil {
		return err
	}
	if joining {
		n.tasks.joined = make(chan struct{})
		n.startTask(func(ctx context.Context) {
			if err := n.joinUntilMember(ctx, true); ctx.Err() == nil {
				n.tasks.endJoin(err)
			}
		})
	}
	n.startTask(n.maintainVolume)
	return nil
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
		if !clock.Sleep(ctx, peersInterval) {
			return
		}
	}
}
