package slim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// ErrMemberExists reports that the cluster has this server's id with a different store. See RunOptions.ReplaceDisk.
var ErrMemberExists = node.ErrMemberExists

// RunOptions describe a server for Run, which sets Address and the initial members of Server.Group itself. The other
// fields have the meaning of those in oarlock.Options.
type RunOptions struct {
	Options
	Cluster raft.ClusterID
	ID      raft.ServerID

	ReplaceDisk, NoBootstrap bool
	InitialBackup            string // a backup file
	// Spares are the listed servers that join as learners, and take the vote of a dead server after Server.ReplaceAfter.
	Spares []raft.ServerID
}

// Node is a server that Run has started.
type Node struct {
	node     *node.Node
	listener net.Listener
}

// Run starts a server from the ids and addresses of all members, this one included. It bootstraps or joins the cluster if
// Dir is empty, so it needs no Format. It returns while the server still waits for the others. docs/operate/running.md has the rules.
func Run(ctx context.Context, o RunOptions, members ...raft.Member) (*Node, error) {
	if o.Listener == nil {
		return nil, errors.New("slim: Options.Listener is missing")
	}
	n, err := o.start(ctx, members)
	if err != nil {
		return nil, errors.Join(err, node.CloseListener(o.Listener))
	}
	return &Node{node: n, listener: o.Listener}, nil
}

func (o RunOptions) start(ctx context.Context, members []raft.Member) (_ *node.Node, err error) {
	if o.Dir == "" || o.Cluster.IsZero() || o.Server.Group.ID != raft.DefaultGroup {
		return nil, errors.New("slim: Run needs Dir, Cluster, and a Server.Group with the id raft.DefaultGroup")
	}
	spec := o.spec(o.Cluster, o.ID)
	if spec.Self.Address, err = node.CheckList(o.ID, members); err != nil {
		return nil, fmt.Errorf("slim: %w", err)
	}
	spec.List = &node.List{ReplaceDisk: o.ReplaceDisk, NoBootstrap: o.NoBootstrap}
	if o.InitialBackup != "" {
		path := workdir.Absolute(o.InitialBackup)
		spec.List.BackupPath = path
		spec.List.Backup = func(_ context.Context, use func(io.Reader) error) error { return backup.WithFile(path, use) }
	}
	isSpare := func(id raft.ServerID) bool {
		return slices.Contains(o.Spares, id) || id == o.ID && o.Server.Profile.Mark == server.MarkSpare
	}
	if isSpare(o.ID) {
		spec.Self.Spare, spec.Server.Profile.Mark = true, server.MarkSpare
	}
	addresses := make(map[raft.ServerID]string)
	for _, m := range members {
		addresses[m.ID] = m.Address
	}
	spec.Server.Addresses, spec.Server.Group.Founders = addresses, nil
	for _, id := range slices.Sorted(maps.Keys(addresses)) {
		spec.Members = append(spec.Members, node.Member{ID: id, Address: addresses[id], Spare: isSpare(id)})
		if !o.NoBootstrap && o.InitialBackup == "" && !isSpare(id) {
			spec.Server.Group.Founders = append(spec.Server.Group.Founders, raft.Member{ID: id, Address: addresses[id]})
		}
	}
	if err := spec.UsePort(o.Listener, o.Dial); err != nil {
		return nil, err
	}
	options := o.forNode(spec)
	options.Context = ctx
	return node.Start(spec, options)
}

// WaitReady waits until the server is a member, knows a leader and has caught up. It reports a failure of the start.
func (n *Node) WaitReady(ctx context.Context) error { return n.node.WaitReady(ctx, 0) }

// Server returns the running server, which the node owns. Call it after WaitReady: until then, the server may be replaced.
func (n *Node) Server() *server.Server { return n.node.Server() }

// Events returns a subscription that buffers up to size events. Unlike that of Server, it continues after the node's first
// start and after a repair. Its channel is closed when the subscription or the node is closed; no event reports that.
func (n *Node) Events(size int) *server.Subscription { return n.node.Events(size) }

// Client returns a client that follows the leader, which the node owns.
func (n *Node) Client() *client.Client { return n.node.Client() }

// Done returns a channel that is closed when the node has stopped.
func (n *Node) Done() <-chan struct{} { return n.node.Done() }

// Err returns nil while the node runs, server.ErrClosed after Close, and otherwise the failure that stopped it.
func (n *Node) Err() error { return n.node.Err() }

// Close is like Server.Close.
func (n *Node) Close() error { return errors.Join(n.node.Close(), node.CloseListener(n.listener)) }
