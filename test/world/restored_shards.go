//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// writeToRestoredShard writes to one shard of a cluster that a list restores, until a write succeeds or stopped is set.
// The shard must then have more than one voter.
func (w *world) writeToRestoredShard(shard int, stopped *bool) {
	for pause := 10 * time.Millisecond; !*stopped; pause += pause / 16 {
		time.Sleep(pause)
		var at raft.MembershipAt
		err := w.asClient(time.Second+w.slack(), func(ctx context.Context) (err error) {
			c := w.newClient(w.cluster, serviceName, func(o *client.Options) { o.Sessionless = true })
			defer func() { err = errors.Join(err, c.Close()) }()
			set, err := c.Shards(ctx, setName)
			if err != nil {
				return err
			}
			if _, err = w.write(ctx, w.ledgers[w.groups+shard], set.Shard(shard)); err == nil {
				at, err = set.Shard(shard).Members(ctx)
			}
			return err
		})
		if err != nil {
			continue
		}
		if len(at.Membership.Voters) < min(2, len(w.cluster.regulars())) {
			w.fail(rulePolicy, "a restored shard acknowledges a write on one disk", fmt.Sprintf("shard %d has %v", shard, at.Membership))
		}
		return
	}
}

// hasLostUncopiedShard reports whether a restored cluster does not become ready, and its catalog or one of its shards has
// never had three voters.
func (w *world) hasLostUncopiedShard() bool {
	if !w.cluster.isRestored() || !hasShards(w.shape) {
		return false
	}
	if w.eventually(func() error { _, err := w.try("member", "wait", w.cluster.file); return err }) == nil {
		return false
	}
	copied := map[raft.GroupID]bool{}
	for _, s := range w.cluster.servers {
		_ = w.asClient(w.callMax(), func(ctx context.Context) error { // A server that does not answer shows nothing.
			c := w.newClient(w.cluster, serviceName, only(s))
			status, err := c.ServerStatus(ctx, s.address())
			for _, g := range status.Groups {
				if at := g.Membership; len(at.Membership.Voters) >= 3 && !at.Membership.Joint() && at.Index <= g.Commit {
					copied[g.Group] = true
				}
			}
			return errors.Join(err, c.Close())
		})
	}
	return len(copied) < w.groups+1+w.shards // with the catalog
}
