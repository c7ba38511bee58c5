package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/client"
)

// kvKind is the kind of the shards that `oarlock node` runs.
const kvKind = "kv"

const shardsFlagHelp = "use this shard set instead of group 1"

// keyspace is where a command finds its keys: in a shard set, or in group 1, which then counts as the only shard.
type keyspace struct {
	first *client.Client
	set   *client.Shards // nil for group 1
}

// openKeyspace looks up the set that --shards names.
func (f *kvFlags) openKeyspace(ctx context.Context, c *client.Client) (keyspace, error) {
	if f.shards == "" {
		return keyspace{first: c}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	set, err := c.Shards(ctx, f.shards)
	switch {
	case errors.Is(err, client.ErrNoShards):
		err = withCode(exitUsage, fmt.Errorf("%w; `oarlock shards list` shows the sets, and `oarlock shards create` creates one", err))
	case err == nil && set.Options().Kind != kvKind && !f.anyApplication:
		err = withCode(exitUsage, fmt.Errorf("the set %q has the kind %q, not %q; nothing was sent. If that kind understands "+
			"the commands of the key-value store, add --any-application", f.shards, set.Options().Kind, kvKind))
	}
	return keyspace{set: set}, err
}

func (k keyspace) count() int {
	if k.set == nil {
		return 1
	}
	return k.set.Count()
}

func (k keyspace) shardOf(key []byte) int { return client.ShardOf(key, k.count()) }

// use runs call with the client of a shard, and names the shard if the cluster gives no answer.
func (k keyspace) use(shard int, call func(*client.Client) error) error {
	if k.set == nil {
		return call(k.first)
	}
	err := call(k.set.Shard(shard))
	if answer := (*exitError)(nil); err == nil || errors.As(err, &answer) {
		return err
	}
	return fmt.Errorf("shard %d of %q: %w", shard, k.set.Name(), err)
}
