package oarlock

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// A Node is one running server of a cluster. Its methods may be called from any goroutine, but not from the state
// machine's methods or from the function passed to Model.Read: such a call would deadlock.
//
// With the setting log.repair, a node replaces a damaged store while it runs. It then resets the state machine by calling
// Restore with a snapshot of the empty state, taken before the first command. If that is not possible, the node stops,
// and replaces the store at its next start.
type Node struct {
	node        *node.Node
	machine     StateMachine // Options.Machine
	shardModels sync.Map     // its keys are the models that have run as a shard on this node
}

// newNode checks the options that only this package understands, and then calls start.
func newNode(o Options, start func(launch.Options) (*node.Node, error)) (*Node, error) {
	if m, ok := o.Machine.(interface{ wasFilled() bool }); ok && m.wasFilled() {
		return nil, fmt.Errorf("oarlock: Options.Machine is from Model.NewWith: %w, so other servers would not get its data: "+
			"pass it to BackupMachine, and call Restore with that file and a machine from Model.New", statemachine.ErrFilled)
	}
	n := &Node{machine: o.Machine}
	o.Kinds = n.notingModels(o.Kinds)
	started, err := start(o.forLaunch())
	if err != nil {
		return nil, withGroupAdvice(err)
	}
	n.node = started
	return n, nil
}

// withGroupAdvice appends a hint about which options to set if err matches ErrSeveralGroups.
func withGroupAdvice(err error) error {
	if errors.Is(err, ErrSeveralGroups) {
		return fmt.Errorf("%w (Options.DefaultGroupOnly for the default group, client.Options.Group for the others)", err)
	}
	return err
}

// Open reads a cluster file and starts the server that has the given id. It calls Load, sets Machine, and calls Start.
//
// If the file has a [pod] table, pass the id 0. If the pod's volume is empty, Open then waits until there is a cluster to
// join. To be able to cancel that wait, call Load and Join instead. See docs/operate/kubernetes.md.
func Open(file string, id ServerID, machine StateMachine) (*Node, error) {
	o, err := Load(file, id)
	if err != nil {
		return nil, err
	}
	o.Machine = machine
	return Start(o)
}

// Run starts a server from the ids and addresses of all members, this one included. Call it at every start, with the same
// list on all servers. If Dir has a store, the server restarts. Otherwise it joins the cluster of the listed servers, or
// begins a new one with them if all of them answer that they are empty. Unless all are on loopback, a new cluster also
// needs `oarlock bootstrap` once, or Bootstrap of [Node.Client]. docs/operate/running.md has the rules.
//
// Run returns while the server still waits for the others, and ctx limits only this call. WaitReady waits for the cluster.
// If the start fails later, the node stops, and WaitReady and Err report why. The error matches ErrMemberExists if the
// cluster has this id with a different store; see Options.ReplaceDisk.
func Run(ctx context.Context, o Options, members ...Member) (*Node, error) {
	return newNode(o, func(l launch.Options) (*node.Node, error) { return launch.Run(ctx, l, members...) })
}

// Create starts a server of a new cluster. Call it once on each initial server, with the same members. If you pass no
// members, it creates a one-server cluster that others can Join. The error matches ErrStoreExists if Dir contains a
// store, and ErrClusterExists if another member reports that the cluster is already running. If such a member starts
// later, the error of WaitReady matches ErrClusterExists. In both cases, Join with Options.ReplaceDisk adds the server.
//
// Do not call Create at every start; use Run for that. Without the disk, the call could create a second, empty cluster. Unless
// all members are on loopback, it records the store in the user's state directory, and then fails with ErrClusterExists.
func Create(o Options, members ...Member) (*Node, error) {
	return newNode(o, func(l launch.Options) (*node.Node, error) { return launch.Create(l, members...) })
}

// Start starts a server from an existing store, created by Create, Join, Restore or `oarlock init`. It does not wait
// for a leader. The error matches ErrNoStore if Dir contains no store.
func Start(o Options) (*Node, error) { return newNode(o, launch.Start) }

// Join starts a server, adds it to a running cluster, and returns when the server has become a voter. Pass the
// addresses of one or more existing servers. If ctx is done before the server is a voter, call Join again, with a new
// state machine. The error matches ErrMemberExists if a member already has this id with a different store; see
// Options.ReplaceDisk.
//
// Without Options.OpenGroups, Join does not add the server to the groups that the application opens itself. Status lists
// them as a problem until you have added the server to them.
//
// In a cluster with shards, the server becomes a learner if there are already five voters. It gets its shards after Join returns.
//
// Join is safe to call at every start. An existing member simply restarts, and a removed server stays removed: the error
// matches ErrRemoved, or Status reports the removal as soon as the server learns of it. A member also looks for the
// other members at the addresses, so it finds those that have moved.
func Join(ctx context.Context, o Options, addresses ...string) (*Node, error) {
	return newNode(o, func(l launch.Options) (*node.Node, error) { return launch.Join(ctx, l, addresses...) })
}

// Propose executes a command on the cluster and returns the result of Apply. It works on every node, waits for a
// leader, and executes the command at most once. It retries until ctx is done. After an error, use NotApplied to check
// whether it is safe to propose the command again.
//
// For high throughput, call Propose from many goroutines. Up to 4,096 proposals are in flight; further calls wait.
func (n *Node) Propose(ctx context.Context, command []byte) ([]byte, error) {
	return n.node.Propose(ctx, command)
}

// ProposeIndexed is like Propose, but also returns the command's Entry.Index, even if the node had to retry. The index is
// 0 after an error, and in rare cases before the group is finalized (see docs/build/feed.md).
func (n *Node) ProposeIndexed(ctx context.Context, command []byte) (result []byte, index uint64, err error) {
	return n.node.ProposeIndexed(ctx, command)
}

// ProposeAsLeader is like Propose, but never forwards the command, and never retries it in another term. The error matches
// ErrNotLeader if this node is not the leader. If it loses leadership after it has appended the command, the outcome is
// unknown; see NotApplied.
//
// If ctx derives from the context that WhileLeader has passed, the call is bound to that term. Only that protects earlier
// reads: with any other context, another leader may have written between the read and the call.
func (n *Node) ProposeAsLeader(ctx context.Context, command []byte) ([]byte, error) {
	return n.node.ProposeAsLeader(ctx, command)
}

// Feed returns the commands that the state machine has executed, starting at index from, and then waits for new ones. It
// reads from this server, and switches to another server if necessary, without skipping or repeating a command. The
// iteration ends with an error, for example when ctx is done or the log no longer has the index. See package feed.
func (n *Node) Feed(ctx context.Context, from uint64, o feed.Options) iter.Seq2[feed.Item, error] {
	return n.node.Feed(ctx, from, o)
}

// Query reads from this node's state machine. The answer includes all writes acknowledged before the call, unless you
// pass a weaker Consistency. If there is no leader, Query waits for one until ctx is done. A failed query is always
// safe to retry. If the state machine returns NotYet, Query waits until it has an answer (see docs/build/reads.md).
//
// If this node's state machine is behind, Query waits for it; the query is never forwarded to another server. The error matches
// ErrBehind if the machine is stuck or quarantined, if the disk is full, or if this node is a witness. Client().Query sends
// the query to the leader instead.
func (n *Node) Query(ctx context.Context, query []byte, consistency ...Consistency) ([]byte, error) {
	return n.node.Query(ctx, query, consistency...)
}

// WaitReady waits until the node knows a leader and has applied everything that was committed when it learned of that
// leader. If ctx is done first, the error says what the node is waiting for. WaitReady fails early if the node stops, or
// with ErrStoreRefused. After a start, it also waits for the shards already on this node's disk to catch up;
// from then on it ignores shards.
func (n *Node) WaitReady(ctx context.Context) error { return n.node.WaitReady(ctx, 0) }

// TransferLeadership transfers leadership to the given voter. Pass 0 to select the most suitable voter. Use it before
// maintenance.
func (n *Node) TransferLeadership(ctx context.Context, to ServerID) error {
	return n.node.Client().TransferLeadership(ctx, to)
}

// Remove permanently removes a server from all groups. It fails if the removal could leave a group without a
// quorum, for example because too many of the remaining servers are unreachable. If the server has shards, call Drain first.
func (n *Node) Remove(ctx context.Context, id ServerID) error {
	return withGroupAdvice(n.node.Remove(ctx, id))
}

// Leave removes this server from the cluster and closes the node. Its data directory cannot be used again.
func (n *Node) Leave(ctx context.Context) error { return withGroupAdvice(n.node.Leave(ctx)) }

// Close transfers leadership, ends pending calls and releases all resources within timing.close_timeout (default 10 s).
// The server remains a member; restart it with Run or Start. On a timeout, the error identifies the stuck component and you
// may call Close again. If Close did not time out, calling it again returns the same result.
func (n *Node) Close() error { return n.node.Close() }

// Done returns a channel that is closed when the node stops, either because of Close or because its disk or state
// machine failed. The failure of a shard does not stop the node: Status lists it as a problem.
func (n *Node) Done() <-chan struct{} { return n.node.Done() }

// Err returns nil while the node is running, ErrClosed after Close, and otherwise the failure that stopped it.
func (n *Node) Err() error { return n.node.Err() }

// Server returns the underlying server. Use it for sessions, planning membership changes and additional groups. It
// accepts proposals only while it leads; for asynchronous proposals on any node, call Submit on Client. The node owns
// the server; do not close it. After Run, call WaitReady first: the server is replaced when it gets its store. A
// repair replaces it too, so do not keep the result if log.repair is set.
func (n *Node) Server() *server.Server { return n.node.Server() }

// Client returns the client through which the node reaches the leader. Use it for calls that must not depend on this
// node's health. The node owns the client; do not close it.
func (n *Node) Client() *client.Client { return n.node.Client() }
