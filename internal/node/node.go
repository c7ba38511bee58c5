package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// ReopenError reports that a node stopped because its server could not be opened again after closing for a repair.
type ReopenError struct{ Err error }

// Error implements error.
func (e *ReopenError) Error() string {
	return "cannot reopen the server to repair its store: " + e.Err.Error()
}

// Unwrap returns the error of the attempt to open the server.
func (e *ReopenError) Unwrap() error { return e.Err }

// defaultCloseTimeout matches the default of server.Options.CloseTimeout.
const defaultCloseTimeout = 10 * time.Second

// Node is a running member. It outlives its server: a repair closes the server and opens a new one. All methods may be
// called from any goroutine.
type Node struct {
	id      raft.ServerID
	spec    *Spec // the member's configuration; nil if the node came from Adopt
	options Options

	current       atomic.Pointer[serverRun]
	client        *client.Client
	clientOptions client.Options
	events        eventRelay

	closing    context.Context // cancelled when Close begins
	beginClose context.CancelFunc
	// switching is a lock in the form of a channel with capacity 1. It is held while a server is replaced or closed.
	switching chan struct{}
	done      chan struct{}
	stopErr   error // why the node has stopped; set before done is closed

	tasks nodeTasks
	// groupsOpened receives one value from Start. It is false if the additional groups must wait for a store or a bootstrap.
	groupsOpened chan bool
	groupsOpen   atomic.Bool // a member with a list has opened its store and its additional groups
	// invited passes the survey behind an accepted invitation to the goroutine that creates the store. It has capacity 1.
	invited chan listAnswers

	closeMu  sync.Mutex
	closed   bool
	closeErr error
}

// serverRun is one of the servers that a node runs in its lifetime.
type serverRun struct {
	*server.Server
	opened *Server // the result of OpenServer; nil if the node came from Adopt
	close  func() error

	caughtUp     chan struct{} // closed once the server has answered a linearizable read
	markCaughtUp func()
	confirmOnce  sync.Once // starts the barrier that WaitReady waits for

	refusedSince atomic.Pointer[time.Time] // when WaitReady first saw the current refusal; nil if there is none

	// unrepaired means that this server was opened for a repair, but still has the damaged store.
	unrepaired bool
	waiting    atomic.Bool   // the server stands in for a member without a store, or its empty store is being deleted
	retiring   atomic.Bool   // set before the server is closed to be replaced
	replaced   chan struct{} // closed when Node.current points to the successor
}

func newServerRun(s *server.Server, opened *Server, closeServer func() error) *serverRun {
	run := &serverRun{Server: s, opened: opened, close: closeServer, caughtUp: make(chan struct{}), replaced: make(chan struct{})}
	run.markCaughtUp = sync.OnceFunc(func() { close(run.caughtUp) })
	return run
}

// Start opens the member's server from its existing store. It does not wait for a leader. The node looks for the other
// servers at the given client addresses too. A pod first waits until its volume has a store.
func Start(spec *Spec, o Options, addresses ...string) (_ *Node, err error) {
	if err := cmp.Or(spec.Refusal, CheckWitness(spec, o)); err != nil {
		return nil, err
	}
	o = o.forRole()
	ctx := o.Context
	if ctx == nil {
		ctx = context.Background()
	}
	if spec.Pod != nil {
		if spec, err = spec.awaitStore(ctx, cmp.Or(o.Logger, discardLogger)); err != nil {
			return nil, err
		}
	}
	dial, err := spec.clientDial()
	if err != nil {
		return nil, err
	}
	o.joinAddresses = slices.Clone(addresses)
	n := &Node{id: spec.Self.ID, spec: spec, options: o, groupsOpened: make(chan bool, 1)}
	open := n.openStored
	if spec.List != nil {
		open, n.tasks.joined = n.openFromList, make(chan struct{})
		n.invited, n.options.beforeClients = make(chan listAnswers, 1), n.acceptInvitations
	}
	first, err := open(ctx)
	if err != nil {
		return nil, err
	}
	addresses = slices.Clone(addresses)
	for _, address := range spec.otherClientAddresses() {
		if !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	if err := n.begin(first, client.Options{Servers: addresses, Cluster: spec.Cluster, Dial: dial}); err != nil {
		return nil, errors.Join(err, first.close())
	}
	settled := n.isSettled()
	if settled && o.OpenGroups != nil {
		err = o.OpenGroups(n.OpenGroup)
	}
	n.groupsOpened <- settled
	if err == nil && spec.Pod != nil {
		err = n.startPodTasks()
	}
	if err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

// openStored opens the member's store with the program's state machine, which has executed nothing yet.
func (n *Node) openStored(ctx context.Context) (*serverRun, error) {
	o := n.options
	if n.spec.List != nil {
		if err := n.spec.renamePlacedBackup(o); err != nil {
			return nil, err
		}
	}
	if o.ReuseMachine && o.Renew == nil && n.spec.Log.Repair {
		o.beforeOpen = func(snapshots persistentlog.Snapshots) (panicked error) {
			n.options.Renew, panicked = renewUnlessItPanics(o.Machine, snapshots)
			return panicked
		}
	}
	s, err := OpenServer(ctx, n.spec, o)
	if err != nil {
		return nil, err
	}
	if list := n.spec.List; list != nil {
		s.recordStart(list)
	}
	return newServerRun(s.Server, s, s.Close), nil
}

// recordStart writes the files that describe a start from a list. A failure is only a problem, so that a server with a full
// disk can still start. It tries again until there is space.
func (s *Server) recordStart(list *List) {
	const retryInterval = 5 * time.Second
	record := func() (isDone bool) {
		err := s.spec.Self.Dir.SaveBackupSetting(list.BackupSetting)
		if list.Record != nil {
			err = errors.Join(err, list.Record())
		}
		s.SetProblem("record", err)
		return err == nil
	}
	if record() {
		return
	}
	s.tasks.Go(func() {
		for isDone := false; !isDone; {
			select {
			case <-s.Done():
				return
			case <-time.After(retryInterval):
				isDone = record()
			}
		}
	})
}

// Adopt returns a node for a server that is already running, such as a member of a cluster in memory. The node calls
// closeServer to close it. The client options say how to reach the other servers. The node never repairs its store.
func Adopt(s *server.Server, closeServer func() error, others client.Options) (*Node, error) {
	if others.Dial == nil {
		others.Dial = new(TCP).Dial
	}
	n := &Node{id: s.Status().Identity.Server}
	if err := n.begin(newServerRun(s, nil, closeServer), others); err != nil {
		return nil, err
	}
	return n, nil
}

// ownAddress is the address by which a node's client reaches the node's own server. No host has such a name.
const ownAddress = "(this server)"

// withOwnServer adds a server of this process to the options of a client.
func withOwnServer(o client.Options, id raft.ServerID, own func() *server.Server) client.Options {
	dialOthers := o.Dial
	o.Servers = append([]string{ownAddress}, o.Servers...)
	byID := map[raft.ServerID]string{}
	maps.Copy(byID, o.Addresses)
	byID[id] = ownAddress
	o.Addresses = byID
	o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		if address != ownAddress {
			return dialOthers(ctx, address)
		}
		return own().Connect(), nil
	}
	return o
}

// BindClient keeps a new client in the history of its own server, so that no call reaches another cluster with the same name.
func BindClient(c *client.Client, own func() *server.Server) {
	admin.Of(c).Servers().History.Bind(func() string { return internals.Of(own()).History() })
}

// newOwnClient returns a client for the server's background work.
func (s *Server) newOwnClient(group raft.GroupID) (*client.Client, error) {
	dial, err := s.spec.clientDial()
	if err != nil {
		return nil, err
	}
	own := func() *server.Server { return s.Server }
	others := client.Options{Servers: s.spec.otherClientAddresses(), Cluster: s.spec.Cluster, Dial: dial, Group: group, Sessionless: true}
	c, err := client.New(withOwnServer(others, s.spec.Self.ID, own))
	if err != nil {
		return nil, err
	}
	BindClient(c, own)
	return c, nil
}

// begin creates the node's client and starts to supervise the first server.
func (n *Node) begin(first *serverRun, o client.Options) (err error) {
	n.current.Store(first)
	n.relayEvents(first.Server)
	o = withOwnServer(o, n.id, n.Server)
	n.clientOptions = o
	if n.options.DefaultGroupOnly {
		o.Group = raft.DefaultGroup
	}
	if n.client, err = client.New(o); err != nil {
		return err
	}
	BindClient(n.client, n.Server)
	n.closing, n.beginClose = context.WithCancel(context.Background())
	n.switching, n.done = make(chan struct{}, 1), make(chan struct{})
	if n.options.Started != nil {
		n.options.Started(first.Server)
	}
	go func() {
		// Default to ErrClosed: a server reports no error if its state machine has stopped the replica with ErrClosed, as the
		// C library does.
		n.stopErr = cmp.Or(n.supervise(), server.ErrClosed)
		close(n.done)
	}()
	return nil
}

// supervise replaces the server whenever its store needs a repair. It returns the reason why the node has stopped.
func (n *Node) supervise() error {
	if n.spec != nil && n.spec.List != nil {
		if err := n.finishListedStart(); err != nil {
			return err
		}
	}
	for {
		run := n.current.Load()
		var damaged <-chan struct{}
		if run.opened != nil {
			damaged = run.opened.Damaged()
		}
		var damage error
		select {
		case <-damaged:
			damage = fmt.Errorf("%w: %s is corrupt or has lost acknowledged data", persistentlog.ErrDamaged, n.spec.Self.Dir)
		case <-run.Done():
			if damage = run.Err(); !n.repairs(run, damage) {
				return damage
			}
		}
		n.switching <- struct{}{}
		if n.closing.Err() != nil {
			<-n.switching
			<-run.Done() // Close has closed this server, or is about to.
			return run.Err()
		}
		err := n.reopen(run, damage)
		<-n.switching
		if err != nil {
			return err
		}
	}
}

// repairs reports whether the node will replace a server that has failed with err, instead of stopping. If an earlier
// repair was refused, the node stops, because the same store would fail again at every start.
func (n *Node) repairs(run *serverRun, err error) bool {
	return errors.Is(err, persistentlog.ErrDamaged) && n.options.Renew != nil && run.opened != nil && run.opened.Damaged() != nil &&
		!run.unrepaired
}

// reopen closes a server whose store is damaged and opens a new one, which repairs the store. The caller holds
// n.switching.
func (n *Node) reopen(old *serverRun, damage error) error {
	logger := n.spec.componentLogger(cmp.Or(n.options.Logger, discardLogger), "server")
	old.opened.logger.Warn("closing the server to repair its store", "error", damage)
	old.retiring.Store(true)
	if err := old.close(); errors.Is(err, server.ErrStuck) {
		return fmt.Errorf("%w: %w; the server did not close for the repair: %w", wire.ErrFenced, damage, err)
	} else if err != nil { // The damage itself is the usual cause, and does not prevent the repair.
		logger.Warn("the server was closed with an error", "error", err)
	}
	const advice = "start the server again, which repairs the store"
	if n.options.Renew == nil || hasAdditionalGroups(old.opened) { // Only the program has the other groups' state machines.
		return fmt.Errorf("%w: %w; %s", wire.ErrFenced, damage, advice)
	}
	options := n.options
	status, _ := old.GroupStatus(raft.DefaultGroup)
	var err error
	if options.Machine, err = options.Renew(status.Commands > 0); err != nil {
		return fmt.Errorf("%w: %w; the state machine cannot be emptied for a repair in this process: %w; %s", wire.ErrFenced, damage, err, advice)
	}
	s, err := OpenServer(n.closing, n.spec, options)
	if err != nil && n.closing.Err() != nil {
		return server.ErrClosed
	}
	if err != nil {
		return fmt.Errorf("%w: %w", wire.ErrFenced, &ReopenError{Err: err})
	}
	run := newServerRun(s.Server, s, s.Close)
	run.unrepaired = s.Status().Identity.Store == old.Status().Identity.Store
	n.install(old, run)
	return nil
}

// install makes run the successor of the closed server old.
func (n *Node) install(old, run *serverRun) {
	n.current.Store(run)
	if n.options.Started != nil {
		n.options.Started(run.Server)
	}
	close(old.replaced)
}

// ID returns the id of the node's server.
func (n *Node) ID() raft.ServerID { return n.id }

// Server returns the current server. During a repair, that is the closed server; afterwards it is a different one. It also
// changes when a node stops Waiting.
func (n *Node) Server() *server.Server { return n.current.Load().Server }

// Client returns the node's client, which starts at the node's own server and follows the leader. The node closes it.
func (n *Node) Client() *client.Client { return n.client }

// ClientOptions returns the options for an additional client that reaches the cluster as the node's own client does. Pass
// that client to BindClient.
func (n *Node) ClientOptions() client.Options {
	o := n.clientOptions
	o.Servers, o.Addresses = slices.Clone(o.Servers), maps.Clone(o.Addresses)
	return o
}

// Done returns a channel that is closed when the node has stopped. A repair does not close it.
func (n *Node) Done() <-chan struct{} { return n.done }

// Err returns nil while all replicas are running or being repaired, server.ErrClosed after Close, and otherwise the
// failure.
func (n *Node) Err() error {
	if chans.IsClosed(n.done) {
		return n.stopErr
	}
	run := n.current.Load()
	if err := run.Err(); !n.replacing(run) {
		return err
	}
	return nil
}

// replacing reports whether a server has stopped, or is stopping, for a repair.
func (n *Node) replacing(run *serverRun) bool {
	return run.retiring.Load() || n.repairs(run, run.Err())
}

// Repairing reports whether the node currently has no running server because it is replacing its store.
func (n *Node) Repairing() bool {
	return n.Err() == nil && n.replacing(n.current.Load()) && !n.Waiting()
}

// Problems returns the problems that need an operator, with advice. The list is empty, but not nil, for a healthy node.
func (n *Node) Problems() []string {
	run := n.current.Load()
	if !n.replacing(run) {
		return health.Problems(run.Status())
	}
	switch err := n.Err(); {
	case err == nil && run.waiting.Load():
		return []string{"the server is opening its new store"}
	case err == nil:
		return []string{"the store is damaged; the server is replacing it, and needs a leader among the other servers for that"}
	case errors.Is(err, server.ErrClosed):
		return []string{}
	default:
		return []string{err.Error()}
	}
}

// WaitReady waits until the node follows a leader and has applied what that leader had committed. Group 0 means all
// groups. The wait continues across a repair. For the errors, see health.WaitReady.
func (n *Node) WaitReady(ctx context.Context, group raft.GroupID) error {
	polling := ctx.Err() != nil // Such a caller cannot wait for a round trip to the leader.
	if err := n.WaitJoined(ctx); err != nil {
		return err
	}
	for {
		run := n.current.Load()
		err := run.lastingRefusal(group)
		if err == nil {
			err = health.WaitReady(ctx, run.Server, group)
		}
		if err == nil && group <= raft.DefaultGroup && !polling {
			err = run.awaitCatchUp(ctx)
		}
		if err == nil || !n.replacing(run) && !n.awaitsRepair(run) {
			return n.explainRefusal(ctx, run, err)
		}
		select {
		case <-run.replaced:
		case <-n.done:
			return n.stopErr
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return fmt.Errorf("%w: the server is waiting to replace its damaged store", health.ErrTimeout)
			}
			return context.Cause(ctx)
		}
	}
}

// awaitsRepair reports whether a running server has lost data and will be replaced as soon as the cluster can spare it.
func (n *Node) awaitsRepair(run *serverRun) bool {
	status, _ := run.GroupStatus(raft.DefaultGroup)
	return status.LostData && run.opened != nil && run.opened.Damaged() != nil && run.opened.damageInterval == damageCheckInterval
}

// CheckCertificates reloads the TLS files now and reports their problems.
func (n *Node) CheckCertificates() {
	if run := n.current.Load(); run.opened != nil {
		run.opened.CheckCertificates()
	}
}

// Close ends pending calls and a repair in progress, and closes the server. If the error matches server.ErrStuck or
// client.ErrStuck, Close may be called again. Otherwise, later calls return the same result.
func (n *Node) Close() error {
	n.beginClose()
	n.closeMu.Lock()
	defer n.closeMu.Unlock()
	if n.closed {
		return n.closeErr
	}
	err := errors.Join(n.client.Close(), n.closeServer())
	if errors.Is(err, server.ErrStuck) || errors.Is(err, client.ErrStuck) {
		return err
	}
	<-n.done
	n.tasks.running.Wait()
	n.events.Close()
	n.closed, n.closeErr = true, err
	return err
}

func (n *Node) closeServer() error {
	timeout := defaultCloseTimeout
	if n.spec != nil {
		timeout = cmp.Or(n.spec.Server.CloseTimeout, timeout)
	}
	select {
	case n.switching <- struct{}{}:
		defer func() { <-n.switching }()
		return n.current.Load().close()
	case <-time.After(timeout):
		return fmt.Errorf("%w: the repair of the store has not ended", server.ErrStuck)
	}
}
