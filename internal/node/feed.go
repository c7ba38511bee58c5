package node

import (
	"cmp"
	"context"
	"iter"

	"github.com/oarlock/oarlock/feed"
)

// ProposeIndexed is like Propose, but also returns the index at which the command was executed, or 0.
func (n *Node) ProposeIndexed(ctx context.Context, command []byte) (result []byte, index uint64, err error) {
	return n.client.ProposeIndexed(ctx, command)
}

// Feed returns the executed commands, starting at the index from. It reads from this server first. It uses the other
// servers if this server is being repaired, is cut off, or no longer has that index.
func (n *Node) Feed(ctx context.Context, from uint64, o feed.Options) iter.Seq2[feed.Item, error] {
	o.Log = cmp.Or(o.Log, cmp.Or(n.options.Logger, discardLogger).Handler())
	return n.client.Feed(ctx, from, o)
}

// OpenFeed is like Feed, but returns a reader of batches.
func (n *Node) OpenFeed(from uint64, o feed.Options) feed.Reader {
	o.Log = cmp.Or(o.Log, cmp.Or(n.options.Logger, discardLogger).Handler())
	return n.client.OpenFeed(from, o)
}
