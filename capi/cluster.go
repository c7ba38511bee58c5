package main

/*
#include "internal.h"
*/
import "C"

import (
	"context"
	"errors"
	"fmt"
	"runtime/cgo"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// clusterBinding is the Go side of an oar_cluster, from oar_cluster_new to oar_cluster_free.
type clusterBinding struct {
	*memoryCluster
	freeing     chan struct{} // closed when oar_cluster_free begins, to wake waiting calls
	freeingOnce sync.Once
	declared    machineMetadata // metadata for servers started from now on; guarded by the C object's mutex
}

// These timeouts apply if the cluster has no configuration. They are short, because tests wait for elections.
const (
	clusterElectionMin = 100 * time.Millisecond
	clusterElectionMax = 200 * time.Millisecond
	clusterHeartbeat   = 20 * time.Millisecond
)

// clusterPollInterval is how often a waiting call reads the servers' status. It must poll, because applying an entry
// produces no event.
const clusterPollInterval = 5 * time.Millisecond

func clusterOf(h C.uintptr_t) *clusterBinding { return cgo.Handle(h).Value().(*clusterBinding) }

//export oargo_cluster_new
func oargo_cluster_new(conf C.uintptr_t, servers C.uint32_t, out *C.uintptr_t) (status C.oar_status) {
	defer recoverAsStatus(&status)
	var c *config.Config
	if conf != 0 {
		c = configOf(conf).clone()
	} else {
		c = config.Default()
		t := &c.Timing
		t.ElectionTimeoutMin, t.ElectionTimeoutMax, t.HeartbeatInterval = clusterElectionMin, clusterElectionMax, clusterHeartbeat
	}
	m, err := newMemoryCluster(c, int(servers))
	if err != nil {
		return fail(err, C.OAR_ERR_CONFIG)
	}
	b := &clusterBinding{memoryCluster: m, freeing: make(chan struct{})}
	registerOpen(b)
	*out = C.uintptr_t(cgo.NewHandle(b))
	return C.OAR_OK
}

//export oargo_cluster_declare
func oargo_cluster_declare(h C.uintptr_t, o *C.oar_cluster_options, d *C.oar_declaration) {
	b := clusterOf(h)
	b.declared = machineMetadata{
		declaration: declarationFromC(d), application: C.GoString(o.application), formerNames: stringsFromC(o.former_names, o.former_name_count),
		// Give each declared program a new build number. The default, a hash of the process's code, would be the same for all
		// of them.
		build: b.declared.build + 1,
	}
}

// oargo_cluster_open creates the Go side of a member's server. The C object must already have its state machine or work
// queue.
//
//export oargo_cluster_open
func oargo_cluster_open(
	h C.uintptr_t, id C.uint64_t, object *C.struct_oar_server_object, pullFlags C.uint32_t, out *C.uintptr_t,
) (status C.oar_status) {
	defer recoverAsStatus(&status)
	b := clusterOf(h)
	m, err := b.member(raft.ServerID(id))
	if err != nil {
		return fail(err, C.OAR_ERR_NOT_FOUND)
	}
	s := newServerBinding(object, pullFlags, nil, b.declared)
	s.startNode, s.closeTimeout = m.open, b.closeTimeout
	*out = s.newHandle()
	m.mu.Lock()
	m.binding = s
	m.mu.Unlock()
	return C.OAR_OK
}

// oargo_cluster_close stops a server, either cleanly or by a simulated power failure. It sets *ended if the server has
// stopped completely, which can be true even if an error is returned.
//
//export oargo_cluster_close
func oargo_cluster_close(h C.uintptr_t, id C.uint64_t, object *C.struct_oar_server_object, crash C.bool, ended *C.bool, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		m, err := clusterOf(h).member(raft.ServerID(id))
		if err != nil {
			return fail(err, C.OAR_ERR_NOT_FOUND)
		}
		if crash {
			m.crashAtNextStop()
		}
		s := serverOf(object._go)
		err = s.close()
		s.mu.Lock()
		*ended = C.bool(s.closed)
		s.mu.Unlock()
		return fail(err, C.OAR_ERR_IO)
	})
}

// close stops every server of the cluster. oar_shutdown calls it.
func (b *clusterBinding) close() (all error) {
	for _, m := range b.allMembers() {
		m.mu.Lock()
		s := m.binding
		m.mu.Unlock()
		if s != nil {
			all = errors.Join(all, s.close())
		}
	}
	return all
}

// runningServers returns the servers that have been started and not closed.
func (b *clusterBinding) runningServers() map[raft.ServerID]*server.Server {
	found := make(map[raft.ServerID]*server.Server)
	for _, m := range b.allMembers() {
		m.mu.Lock()
		s := m.binding
		m.mu.Unlock()
		if s != nil && s.closing.Err() == nil {
			if n := s.node.Load(); n != nil {
				found[m.id] = n.Server()
			}
		}
	}
	return found
}

// leaderConfirmTimeout is how long findLeader waits for one server to confirm its leadership before it tries the next.
const leaderConfirmTimeout = 500 * time.Millisecond

// findLeader returns the server whose leadership a majority confirms, or nil if there is none at the moment.
func (b *clusterBinding) findLeader(ctx context.Context) (raft.ServerID, *server.Server) {
	for id, s := range b.runningServers() {
		st, ok := s.GroupStatus(raft.DefaultGroup)
		if !ok || st.Role != raft.RoleLeader {
			continue
		}
		short, cancel := context.WithTimeout(ctx, leaderConfirmTimeout)
		err := s.Barrier(short, raft.DefaultGroup)
		cancel()
		if st, _ = s.GroupStatus(raft.DefaultGroup); err == nil && st.Role == raft.RoleLeader {
			// A barrier also succeeds on a follower, so the role is checked again.
			return id, s
		}
	}
	return 0, nil
}

// waitForTick waits until the next poll is due. It fails if ctx is done or the cluster is being freed.
func (b *clusterBinding) waitForTick(ctx context.Context) error {
	select {
	case <-b.freeing:
		return server.ErrClosed
	case <-ctx.Done():
		return errTimeout
	case <-time.After(clusterPollInterval):
		return nil
	}
}

//export oargo_cluster_leader
func oargo_cluster_leader(h C.uintptr_t, timeout C.int64_t, out *C.uint64_t, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		ctx, cancel := timeoutContext(timeout)
		defer cancel()
		b := clusterOf(h)
		for {
			if id, s := b.findLeader(ctx); s != nil {
				*out = C.uint64_t(id)
				return C.OAR_OK
			}
			if err := b.waitForTick(ctx); err != nil {
				return fail(fmt.Errorf("%w: %d of %d servers are running, but none is leader", err, len(b.runningServers()), len(b.allMembers())), C.OAR_ERR_TIMEOUT)
			}
		}
	})
}

//export oargo_cluster_settle
func oargo_cluster_settle(h C.uintptr_t, timeout C.int64_t, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		ctx, cancel := timeoutContext(timeout)
		defer cancel()
		return fail(clusterOf(h).settle(ctx), C.OAR_ERR_TIMEOUT)
	})
}

// settle finds the leader, and waits until all running servers have applied the entries that the leader had applied at
// that moment. It fails if a server has stopped after a failure, because that server would never catch up.
func (b *clusterBinding) settle(ctx context.Context) error {
	var goal raft.Index // the index that all servers must apply; 0 until a leader is found
	for {
		why, err := b.findLaggingServer(goal)
		if err != nil || why == "" && goal > 0 {
			return err
		}
		if goal == 0 {
			if _, s := b.findLeader(ctx); s != nil {
				st, _ := s.GroupStatus(raft.DefaultGroup)
				goal = max(st.Applied, 1)
				continue
			}
			why = "there is no leader"
		}
		if err := b.waitForTick(ctx); err != nil {
			return fmt.Errorf("%w: %s", err, why)
		}
	}
}

// isNonMember reports whether a server has been removed from the group or has not been added yet.
func isNonMember(s *server.Server, st *server.GroupStatus) bool {
	store := s.Status().Identity.Store
	return st.Removed || !slices.ContainsFunc(st.Membership.Members(), func(m raft.Member) bool { return m.ID == st.ID && m.Store == store })
}

// findLaggingServer describes a member that has not applied the log up to goal, or returns "" if there is none. It
// returns an error if a server has stopped after a failure.
func (b *clusterBinding) findLaggingServer(goal raft.Index) (why string, err error) {
	for id, s := range b.runningServers() {
		st, ok := s.GroupStatus(raft.DefaultGroup)
		switch {
		case ok && st.Fenced != nil:
			return "", fmt.Errorf("%w: server %d: %w", server.ErrFenced, id, st.Fenced)
		case ok && st.Applied < goal && isNonMember(s, &st):
		case !ok || st.Applied < goal:
			why = fmt.Sprintf("server %d has applied only %d of %d entries", id, st.Applied, goal)
		}
	}
	return why, nil
}

//export oargo_cluster_client
func oargo_cluster_client(
	h C.uintptr_t, o *C.oar_client_options, object *C.struct_oar_client_object, out *C.uintptr_t,
) (status C.oar_status) {
	defer recoverAsStatus(&status)
	b := clusterOf(h)
	status = openClient(o, object, out, func(options *client.Options) error {
		b.configureClient(options)
		return nil
	})
	if status == C.OAR_OK {
		clientOf(*out).inMemory = true
	}
	return status
}

// oargo_cluster_add adds a server, or replaces the disk of the stopped server `replace`. It fills in the membership
// change that makes the group accept the new store.
//
//export oargo_cluster_add
func oargo_cluster_add(h C.uintptr_t, replace C.uint64_t, out *C.oar_change, address **C.char) (status C.oar_status) {
	defer recoverAsStatus(&status)
	b := clusterOf(h)
	var m raft.Member
	var err error
	if replace != 0 {
		out.kind = C.OAR_CHANGE_REPLACE
		m, err = b.Replace(raft.ServerID(replace))
	} else {
		out.kind = C.OAR_CHANGE_ADD_VOTER
		m, err = b.addMember()
	}
	if err != nil {
		return fail(err, C.OAR_ERR_ORDER)
	}
	out.id = C.uint64_t(m.ID)
	for i, x := range m.Store {
		out.store[i] = C.uchar(x)
	}
	*address = C.CString(m.Address)
	return C.OAR_OK
}

//export oargo_cluster_split
func oargo_cluster_split(h C.uintptr_t, ids *C.uint64_t, count C.size_t) (status C.oar_status) {
	defer recoverAsStatus(&status)
	b := clusterOf(h)
	var sides [2][]raft.ServerID
	one := make(map[raft.ServerID]bool)
	for _, id := range callersItems(ids, count) {
		if _, err := b.member(raft.ServerID(id)); err != nil {
			return fail(err, C.OAR_ERR_NOT_FOUND)
		}
		one[raft.ServerID(id)] = true
	}
	for _, m := range b.allMembers() {
		side := 0
		if one[m.id] {
			side = 1
		}
		sides[side] = append(sides[side], m.id)
	}
	b.Partition(sides[0], sides[1])
	return C.OAR_OK
}

//export oargo_cluster_cut
func oargo_cluster_cut(h C.uintptr_t, from, to C.uint64_t) (status C.oar_status) {
	defer recoverAsStatus(&status)
	b := clusterOf(h)
	_, noFrom := b.member(raft.ServerID(from))
	_, noTo := b.member(raft.ServerID(to))
	if err := errors.Join(noFrom, noTo); err != nil {
		return fail(err, C.OAR_ERR_NOT_FOUND)
	}
	b.Network().Cut(raft.ServerID(from), raft.ServerID(to))
	return C.OAR_OK
}

//export oargo_cluster_heal
func oargo_cluster_heal(h C.uintptr_t) (status C.oar_status) {
	defer recoverAsStatus(&status)
	clusterOf(h).Heal()
	return C.OAR_OK
}

// oargo_cluster_close_all closes the cluster after all its servers have stopped. The first call returns an error if any
// message in the test did not survive encoding and decoding unchanged.
//
//export oargo_cluster_close_all
func oargo_cluster_close_all(h C.uintptr_t, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		return fail(clusterOf(h).Close(), C.OAR_ERR_INTERNAL)
	})
}

// oargo_cluster_end wakes all calls that are waiting for the cluster. Its servers must already be closed.
//
//export oargo_cluster_end
func oargo_cluster_end(h C.uintptr_t) {
	b := clusterOf(h)
	b.freeingOnce.Do(func() { close(b.freeing) })
}

//export oargo_cluster_free
func oargo_cluster_free(h C.uintptr_t) {
	unregisterOpen(clusterOf(h))
	cgo.Handle(h).Delete()
}
