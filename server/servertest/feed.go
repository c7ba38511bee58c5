package servertest

import (
	"context"
	"iter"

	"github.com/oarlock/oarlock/feed"
)

// ProposeIndexed is like Propose, but also returns the index at which the command was executed.
func (c *Cluster) ProposeIndexed(ctx context.Context, command []byte) (result []byte, index uint64, err error) {
	err = c.withClusterContext(ctx, func(ctx context.Context) error {
		result, index, err = c.Client().ProposeIndexed(ctx, command)
		return err
	})
	return result, index, err
}

// Feed returns the executed commands from an index on, as client.Client.Feed does.
func (c *Cluster) Feed(ctx context.Context, from uint64, o feed.Options) iter.Seq2[feed.Item, error] {
	return c.Client().Feed(ctx, from, o)
}
