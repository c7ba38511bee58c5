package rivals

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/statemachine"
)

// DragonboatHost is one server of dragonboat with many groups. Its settings are those of StartDragonboat.
type DragonboatHost struct {
	host    *dragonboat.NodeHost
	id      uint64
	members map[uint64]dragonboat.Target
	quiesce bool
}

// groupRequestTimeout limits the wait for a request that was lost when the leader failed. It equals two election timeouts.
const groupRequestTimeout = 2 * time.Second

// StartDragonboatHost starts or restarts the server with the given id. Server 1 has the first address.
func StartDragonboatHost(dir string, id uint64, addresses []string, quiesce bool) (*DragonboatHost, error) {
	silenceDragonboat()
	h := &DragonboatHost{id: id, members: make(map[uint64]dragonboat.Target), quiesce: quiesce}
	for i, address := range addresses {
		h.members[uint64(i+1)] = address
	}
	var err error
	h.host, err = dragonboat.NewNodeHost(config.NodeHostConfig{
		NodeHostDir: memberDir(dir, int(id-1)), RaftAddress: h.members[id], RTTMillisecond: 100,
	})
	return h, err
}

// Open starts the server's replica of a group.
func (h *DragonboatHost) Open(group uint64) error {
	create := func(_, _ uint64) statemachine.IStateMachine { return new(dragonboatMachine) }
	return h.host.StartReplica(h.members, false, create, config.Config{
		ReplicaID: h.id, ShardID: group, ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true, Quiesce: h.quiesce,
		SnapshotEntries: etcdSnapshotEntries, CompactionOverhead: etcdCatchUpEntries,
	})
}

// Leads reports whether the server leads a group.
func (h *DragonboatHost) Leads(group uint64) bool {
	id, _, known, err := h.host.GetLeaderID(group)
	return err == nil && known && id == h.id
}

// Write executes a command. A follower forwards it to the leader. If the write fails with quiescence enabled, Write
// starts a read, because only a read wakes a quiescent follower. Otherwise the group would never replace a dead leader.
func (h *DragonboatHost) Write(group uint64, command []byte) error {
	r, err := h.host.Propose(h.host.GetNoOPSession(group), command, groupRequestTimeout)
	if err != nil {
		return err
	}
	if result := <-r.ResultC(); !result.Completed() {
		if h.quiesce {
			_, err = h.host.ReadIndex(group, groupRequestTimeout)
		}
		return errors.Join(err, fmt.Errorf("group %d has not completed a command: timeout=%t, dropped=%t", group, result.Timeout(), result.Dropped()))
	}
	r.Release()
	return nil
}

// Read returns when this server has answered a linearizable read.
func (h *DragonboatHost) Read(group uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), groupRequestTimeout)
	defer cancel()
	_, err := h.host.SyncRead(ctx, group, nil)
	return err
}
