package main

/*
#include "internal.h"
*/
import "C"

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"runtime/cgo"
	"slices"
	"strings"
	"sync"
	"time"
	"unsafe"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// clientBinding is the Go side of an oar_client.
type clientBinding struct {
	*clientCalls
	client  func() *client.Client // returns the client to use; not cached, because a shard's group can change
	inboxMu sync.Mutex            // held by the goroutine that drains the inbox
}

// clientCalls holds the pending calls of a client, including calls made through its per-shard clients.
type clientCalls struct {
	closeTimeout time.Duration // the time limit for close
	inMemory     bool          // the cluster is an oar_cluster, which runs no shards

	results *deliverer
	parts   hostParts

	tasks *taskGroup // feeds, and membership changes that are waiting for requireSingleGroup

	mu    sync.Mutex
	calls map[*C.struct_oar_call_object]*clientCall
	sets  map[setKey]cgo.Handle // the handles of the setBindings
}

// clientCall is one pending call of a client. It implements client.Completion.
type clientCall struct {
	owner  *clientCalls
	client *client.Client
	call   *C.struct_oar_call_object
	op     C.enum_oar_op
	timer  *time.Timer

	// These fields are guarded by owner.mu. The handle is valid once submitted is true. If the call is cancelled before
	// that, cancelled keeps the cause until submitCall can pass it on.
	handle    client.Handle
	submitted bool
	cancelled error
	stopCheck context.CancelCauseFunc // cancels changeEveryGroup; nil unless the call is a membership change
}

// Complete implements client.Completion.
func (k *clientCall) Complete(result []byte, err error) { k.CompleteIndexed(0, result, err) }

// CompleteIndexed implements client.IndexedCompletion.
func (k *clientCall) CompleteIndexed(index uint64, result []byte, err error) {
	k.owner.mu.Lock()
	delete(k.owner.calls, k.call)
	k.owner.mu.Unlock()
	if k.timer != nil {
		k.timer.Stop()
	}
	if err == nil {
		result, err = encodeAdminResult(k.op, result)
	}
	a := callResult{call: k.call, result: result, index: raft.Index(index)}
	if err != nil {
		f := newFailure(err, C.OAR_ERR_UNKNOWN)
		if isReadOnly(k.op) {
			f = asReadFailure(f)
		}
		f.index, a.failure = a.index, &f
	}
	k.owner.results.add(a)
}

func (k *clientCall) cancel(cause error) {
	k.owner.mu.Lock()
	if !k.submitted {
		k.cancelled = cause
		if k.stopCheck != nil {
			k.stopCheck(cause)
		}
		k.owner.mu.Unlock()
		return
	}
	h := k.handle
	k.owner.mu.Unlock()
	// Cancel fails only if the client has stopped after a failure, and such a client has already completed all its
	// calls.
	_ = k.client.Cancel(h, cause)
}

func clientOf(h C.uintptr_t) *clientBinding { return cgo.Handle(h).Value().(*clientBinding) }

var clientOps = map[C.enum_oar_op]client.Op{
	C.OAR_OP_PROPOSE: client.OpPropose, C.OAR_OP_QUERY: client.OpQuery, C.OAR_OP_BARRIER: client.OpBarrier,
	C.OAR_OP_CHANGE: client.OpChangeMembership, C.OAR_OP_PLAN: client.OpPlanMembership, C.OAR_OP_MEMBERS: client.OpMembers,
	C.OAR_OP_TRANSFER: client.OpTransferLeadership, C.OAR_OP_STEP_DOWN: client.OpStepDown,
}

//export oargo_client_drain
func oargo_client_drain(h C.uintptr_t, inbox *C.struct_oar_inbox) {
	clientOf(h).drain(inbox)
}

func (b *clientBinding) drain(inbox *C.struct_oar_inbox) {
	// The lock admits one goroutine at a time, which keeps the calls in order.
	drainExclusively(&b.inboxMu, inbox, b.acceptCall, func() {})
}

// acceptCall passes a call to the client. From then on the client is responsible for completing the call.
func (b *clientBinding) acceptCall(call *C.struct_oar_call_object) {
	defer func() { _ = recover() }()
	b.results.pendingCalls.Add(1)
	r := &call.request
	k := &clientCall{owner: b.clientCalls, client: b.client(), call: call, op: r.op}
	if r.timeout > 0 {
		k.timer = time.AfterFunc(time.Duration(r.timeout), func() { k.cancel(context.DeadlineExceeded) })
	}
	b.mu.Lock()
	b.calls[call] = k
	k.cancelled = cmp.Or(k.cancelled, abandonedWith(call))
	b.mu.Unlock()
	if r.op != C.OAR_OP_CHANGE && !invites(r.op, unsafe.Slice((*byte)(r.body), int(r.body_len))) {
		b.submitCall(k)
	} else if !b.tasks.start(func(ctx context.Context) { b.changeEveryGroup(ctx, k) }) {
		k.Complete(nil, server.ErrClosed)
	}
}

// changeEveryGroup makes a membership change in all groups that it concerns, or plans one that invites a server. That
// takes a request to each server, so the function runs on its own goroutine.
func (b *clientBinding) changeEveryGroup(ctx context.Context, k *clientCall) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	b.mu.Lock()
	k.stopCheck = cancel
	if k.cancelled != nil {
		cancel(k.cancelled)
	}
	b.mu.Unlock()
	r := &k.call.request
	body := unsafe.Slice((*byte)(r.body), int(r.body_len))
	if k.op == C.OAR_OP_PLAN {
		k.Complete(planChange(ctx, k.client, body))
		return
	}
	switch err := requireSingleGroup(ctx, k.client); {
	case errors.Is(err, client.ErrSeveralGroups), err == nil && invites(k.op, body):
		k.Complete(changeAllGroups(ctx, k.client, body))
	case err != nil:
		k.Complete(nil, err)
	default:
		b.submitCall(k)
	}
}

// awaitCluster waits until a server answers, ctx is done, or the client is closed.
func (b *clientBinding) awaitCluster(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(b.tasks.ctx, func() { cancel(server.ErrClosed) })()
	if err := requireSingleGroup(ctx, b.client()); !errors.Is(err, client.ErrSeveralGroups) {
		return err
	}
	return nil
}

// submitCall submits a registered call, and passes on a cancellation that has arrived in the meantime.
func (b *clientBinding) submitCall(k *clientCall) {
	handle, err := b.submitRequest(&k.call.request, k)
	if err != nil {
		// After an error from submitRequest, the client may or may not have completed the call. Complete it here if it
		// is still pending.
		b.mu.Lock()
		pending := b.calls[k.call] == k
		b.mu.Unlock()
		if pending {
			k.Complete(nil, err)
		}
		return
	}
	b.mu.Lock()
	k.handle, k.submitted = handle, true
	cancelled := k.cancelled
	b.mu.Unlock()
	if cancelled != nil {
		k.cancel(cancelled)
	}
}

// submitRequest converts a request and submits it to the client.
func (b *clientBinding) submitRequest(r *C.struct_oar_request, k *clientCall) (client.Handle, error) {
	if err := refuseOversized(k.call); err != nil {
		return client.Handle{}, err
	}
	body, err := clientRequestBody(r, unsafe.Slice((*byte)(r.body), int(r.body_len)))
	switch {
	case err != nil:
		return client.Handle{}, err
	case r.op == C.OAR_OP_QUERY && r.consistency != C.OAR_LINEARIZABLE:
		return k.client.Submit(client.OpQuery, body, k, consistencyOf(r))
	}
	return k.client.Submit(clientOps[r.op], body, k)
}

//export oargo_client_cancel
func oargo_client_cancel(h C.uintptr_t, call *C.struct_oar_call_object) {
	// clientOf panics if the client was freed. All its calls have completed by then, so there is nothing to cancel.
	defer func() { _ = recover() }()
	b := clientOf(h)
	b.mu.Lock()
	k := b.calls[call]
	b.mu.Unlock()
	if k != nil { // Otherwise the call has completed, or acceptCall has yet to see it.
		k.cancel(abandonedWith(call))
	}
}

//export oargo_client_open
func oargo_client_open(
	conf C.uintptr_t, o *C.oar_client_options, object *C.struct_oar_client_object, out *C.uintptr_t,
) (status C.oar_status) {
	defer recoverAsStatus(&status)
	status = openClient(o, object, out, func(options *client.Options) error {
		token := client.Secret(C.GoString(o.secret))
		if conf == 0 {
			options.Secret = token
			return nil
		}
		c := configOf(conf).clone()
		if err := c.UseSecret(token); err != nil {
			return err
		}
		return configureClient(options, c)
	})
	if status == C.OAR_OK && conf != 0 {
		clientOf(*out).parts = configOf(conf).retainParts()
	}
	return status
}

// openClient creates a client from the C options. The function selectCluster adds the cluster's id, addresses and
// dialer.
func openClient(
	o *C.oar_client_options, object *C.struct_oar_client_object, out *C.uintptr_t, selectCluster func(*client.Options) error,
) C.oar_status {
	options := client.Options{
		Group: raft.GroupID(o.group), Sessionless: o.flags&C.OAR_CLIENT_SESSIONLESS != 0, OutstandingMax: int(o.outstanding_max),
		OutstandingBytesMax: int(o.outstanding_bytes_max), ResponseBytesMax: int(o.response_bytes_max),
		SubmittedBytesMax: math.MaxInt64, // the C code enforces this limit before it copies a call
		DialTimeout:       time.Duration(o.dial_timeout), SilenceMax: time.Duration(o.silence_max),
		BackoffMin: time.Duration(o.backoff_min), BackoffMax: time.Duration(o.backoff_max), CloseTimeout: time.Duration(o.close_timeout),
	}
	if o.flags&C.OAR_CLIENT_READ_ANY != 0 {
		options.ReadFrom = client.ReadAny
	}
	options.CloseTimeout = cmp.Or(options.CloseTimeout, time.Second)
	if o.servers != nil {
		options.Servers = splitAddresses(o.servers)
	}
	if err := selectCluster(&options); err != nil {
		return fail(err, C.OAR_ERR_CONFIG)
	}
	if o.cluster != nil {
		options.Cluster = node.ClusterNamed(C.GoString(o.cluster))
	}
	c, err := client.New(options)
	if err != nil {
		return fail(err, C.OAR_ERR_CONFIG)
	}
	binding := &clientBinding{client: func() *client.Client { return c }, clientCalls: &clientCalls{
		closeTimeout: options.CloseTimeout, calls: make(map[*C.struct_oar_call_object]*clientCall),
		results: newDeliverer(&object.inbox, C.OAR_CLIENT), tasks: newTaskGroup(), sets: make(map[setKey]cgo.Handle),
	}}
	binding.results.hold.drain = func() { binding.drain(&object.inbox) }
	registerOpen(binding)
	*out = C.uintptr_t(cgo.NewHandle(binding))
	binding.results.owner = *out
	return C.OAR_OK
}

// splitAddresses splits a comma-separated list.
func splitAddresses(list *C.char) (addresses []string) {
	for address := range strings.SplitSeq(C.GoString(list), ",") {
		addresses = append(addresses, strings.TrimSpace(address))
	}
	return addresses
}

//export oargo_client_seen
func oargo_client_seen(h C.uintptr_t) C.uint64_t { return C.uint64_t(clientOf(h).client().Seen()) }

// configureClient copies the cluster id, the addresses and the TLS settings of a configuration into o.
func configureClient(o *client.Options, c *config.Config) error {
	if err := c.Validate(); err != nil {
		return err
	}
	o.Cluster = c.Cluster
	if len(o.Servers) == 0 {
		o.Addresses = c.ClientAddresses()
	}
	if strings.Contains(c.TLS.Certificate+c.TLS.Key, "{id}") {
		return fmt.Errorf("tls.certificate (%q) and tls.key (%q) refer to a server's files, but a client needs its own "+
			"signed client certificate and key: point both settings at the client's files, or use a separate configuration file for clients", c.TLS.Certificate, c.TLS.Key)
	}
	// Validate checks the form of the addresses only while Dial is nil, so it must run before Dial is set.
	if err := o.Validate(); err != nil {
		return err
	}
	dial, err := c.ClientDial(c.TLSFor(config.Member{}))
	o.Dial = dial
	return err
}

//export oargo_client_json
func oargo_client_json(h C.uintptr_t, op C.enum_oar_op, timeout C.int64_t, out **C.char, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		b := clientOf(h)
		ctx, cancel := timeoutContext(timeout)
		defer cancel()
		var value any
		var err error
		if op == C.OAR_OP_STATUS_JSON {
			value, err = b.client().Status(ctx)
		} else {
			var at raft.MembershipAt
			at, err = b.client().Members(ctx)
			value = memberList(at.Membership)
		}
		if err != nil {
			return asReadFailure(newFailure(err, C.OAR_ERR_IO)).setLastError()
		}
		text, err := monitor.JSON(value)
		if err == nil {
			*out = C.CString(string(text))
		}
		return fail(err, C.OAR_ERR_INTERNAL)
	})
}

// memberJSON is one member in the output of oar_client_members_json.
type memberJSON struct {
	ID      raft.ServerID
	Role    string // voter, outgoing, learner, or joining (added, but still catching up)
	Address string
	Store   raft.StoreID
}

func memberList(m raft.Membership) []memberJSON {
	list := []memberJSON{}
	for _, part := range []struct {
		role    string
		members []raft.Member
	}{{"voter", m.Voters}, {"outgoing", m.Outgoing}, {"learner", m.Learners}, {"joining", m.WantedVoters}, {"joining", m.WantedLearners}} {
		for _, one := range part.members {
			if !slices.ContainsFunc(list, func(o memberJSON) bool { return o.ID == one.ID && o.Store == one.Store }) {
				list = append(list, memberJSON{ID: one.ID, Role: part.role, Address: one.Address, Store: one.Store})
			}
		}
	}
	return list
}

// close closes the client. It fails only if a goroutine or a callback is still running, and may then be called again.
// An earlier failure of the client is not returned, because the client's calls have already reported it.
func (b *clientBinding) close() error {
	expired := time.After(b.closeTimeout)
	b.results.submitHeld(true)
	err := b.client().Close()
	switch {
	case !b.tasks.stop(expired) || !b.results.stop(expired):
		return errors.Join(fmt.Errorf("%w: a completion callback has not returned", server.ErrStuck), err)
	case errors.Is(err, client.ErrStuck):
		return err
	}
	return nil
}

//export oargo_client_close
func oargo_client_close(h C.uintptr_t, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		return fail(clientOf(h).close(), C.OAR_ERR_IO)
	})
}

//export oargo_client_free
func oargo_client_free(h C.uintptr_t) {
	b := clientOf(h)
	unregisterOpen(b)
	b.results.stop(nil)
	b.results.free()
	b.parts.release()
	for _, set := range b.sets {
		set.Delete()
	}
	cgo.Handle(h).Delete()
}
