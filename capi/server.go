package main

/*
#include "internal.h"
*/
import "C"

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime/cgo"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// serverBinding is a server from oar_server_open to oar_server_free.
type serverBinding struct {
	object       *C.struct_oar_server_object
	source       source
	closeTimeout time.Duration // how long closing may take
	machine      statemachine.StateMachine
	entries      *entryBuffer
	groups       moreGroups
	parts        hostParts
	log          *logForwarder            // nil: no callback
	addresses    map[raft.ServerID]string // where clients reach each server; nil: where servers do

	inboxMu sync.Mutex // held by who empties the door
	batch   []server.Submission
	results *deliverer
	started atomic.Pointer[running]
	stopped chan struct{} // closed by the first close

	mu         sync.Mutex // taken by who starts and who closes
	closed     bool
	forwarders sync.WaitGroup

	eventsMu sync.Mutex
	events   map[*eventQueue]struct{}
}

// running is a server that was started, with what closes it and its parts.
type running struct {
	*server.Server
	close func() error
}

// source is where a server comes from: a member of a configuration, or of a cluster in memory.
type source func(machine statemachine.StateMachine, logger *slog.Logger, tune func(*server.Options)) (*running, error)

// memberOf opens a member as the configuration has it.
func memberOf(c *config.Config, id raft.ServerID, past *apply.ResultCheck) source {
	return func(machine statemachine.StateMachine, logger *slog.Logger, tune func(*server.Options)) (*running, error) {
		past.Load()
		s, err := c.OpenServerWith(id, machine, logger, tune)
		if err != nil {
			return nil, err
		}
		return &running{s.Server, func() error {
			err := s.Close()
			past.Close()
			return err
		}}, nil
	}
}

// newServerBox makes a box for the object, whose machine, or queue of work, is there. past is nil for a server without a disk.
func newServerBox(
	object *C.struct_oar_server_object, from source, closeTimeout time.Duration, pullFlags C.uint32_t, past *apply.ResultCheck, d machineMetadata,
) *serverBinding {
	s := &serverBinding{
		object: object, source: from, closeTimeout: closeTimeout, entries: new(entryBuffer), stopped: make(chan struct{}),
		events: make(map[*eventQueue]struct{}), results: newDeliverer(&object.inbox, C.OAR_SERVER),
	}
	if object.work != nil {
		s.machine = newPullMachine(object.work, C.uint64_t(raft.DefaultGroup), s.entries, pullFlags, past, d)
	} else {
		s.machine = newPushMachine(object.machine, s.entries, past, d)
	}
	return s
}

//export oargo_server_format
func oargo_server_format(conf C.uintptr_t, id C.uint64_t, joining C.bool, e *C.struct_oar_task) {
	runInBackground(e, func() (status C.oar_status) {
		defer recoverAsStatus(&status)
		c, err := configOf(conf).validatedClone()
		if err != nil {
			return fail(err, C.OAR_ERR_CONFIG)
		}
		return fail(formatMember(c, raft.ServerID(id), bool(joining)), C.OAR_ERR_IO)
	})
}

//export oargo_server_open
func oargo_server_open(
	conf C.uintptr_t, id C.uint64_t, object *C.struct_oar_server_object, o *C.oar_server_options, out *C.uintptr_t,
) (status C.oar_status) {
	defer recoverAsStatus(&status)
	c, err := configOf(conf).validatedClone()
	if err != nil {
		return fail(err, C.OAR_ERR_CONFIG)
	}
	member, err := c.Member(raft.ServerID(id))
	if err != nil {
		return fail(unknownServerError{err}, C.OAR_ERR_NOT_FOUND)
	}
	past := apply.NewResultCheck(filepath.Join(c.DataDir(member), "log"), uint64(o.program))
	d := machineMetadata{
		resultBytesMax: uint64(o.result_bytes_max), application: C.GoString(o.application), version: C.GoString(o.application_version),
	}
	s := newServerBox(object, memberOf(c, member.ID, past), c.Timing.CloseTimeout, o.pull_flags, past, d)
	for _, m := range c.Members {
		if m.ClientAddress != "" && m.ClientAddress != m.Address {
			s.addresses = c.ClientAddresses()
		}
	}
	if object.log != nil {
		if s.log, err = newLogForwarder(object, C.GoString(o.log_levels)); err != nil {
			return fail(err, C.OAR_ERR_CONFIG)
		}
	}
	s.groups, s.parts = moreGroups{config: c, member: member, first: past, declared: d}, configOf(conf).retainParts()
	registerOpen(s)
	*out = s.newHandle()
	return C.OAR_OK
}

// newHandle gives the box its handle.
func (s *serverBinding) newHandle() C.uintptr_t {
	s.results.owner = C.uintptr_t(cgo.NewHandle(s))
	return s.results.owner
}

// running returns the server that was started.
func (s *serverBinding) running() (*running, error) {
	if started := s.started.Load(); started != nil {
		return started, nil
	}
	select {
	case <-s.stopped:
		return nil, server.ErrClosed
	default:
		return nil, fmt.Errorf("%w: the server was not started; call oar_server_start first", errWrongState)
	}
}

//export oargo_server_start
func oargo_server_start(h C.uintptr_t, e *C.struct_oar_task) {
	runInBackground(e, func() (status C.oar_status) {
		defer recoverAsStatus(&status)
		return fail(serverOf(h).start(), C.OAR_ERR_CONFIG)
	})
}

func (s *serverBinding) start() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closed:
		return server.ErrClosed
	case s.started.Load() != nil:
		return fmt.Errorf("%w: the server was already started", errWrongState)
	}
	events := server.NewSubscription(eventBufferSize)
	opened, err := s.source(s.machine, slog.New(s.logHandler()), func(o *server.Options) {
		o.Subscription = events
		o.Answering = func(_ raft.GroupID, begins bool) { s.results.markBatch(begins) }
	})
	if err != nil {
		return err
	}
	s.forwarders.Go(func() { s.forwardEvents(events) })
	s.started.Store(opened)
	C.oar_server_set_state(s.object, C.OAR_STATE_STARTED)
	return nil
}

//export oargo_server_close
func oargo_server_close(h C.uintptr_t, e *C.struct_oar_task) {
	runInBackground(e, func() (status C.oar_status) {
		defer recoverAsStatus(&status)
		return fail(serverOf(h).close(), C.OAR_ERR_IO)
	})
}

// close may be called again after a failure.
func (s *serverBinding) close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	select {
	case <-s.stopped:
	default:
		close(s.stopped)
	}
	C.oar_server_set_state(s.object, C.OAR_STATE_CLOSED)
	if s.object.work != nil {
		C.oar_work_close(s.object.work)
	}
	expired := time.After(s.closeTimeout)
	var failed error
	if started := s.started.Load(); started != nil {
		if failed = started.close(); errors.Is(failed, server.ErrStuck) {
			return failed
		}
		s.forwarders.Wait()
		s.groups.close()
	}
	if !s.results.stop(expired) {
		return fmt.Errorf("%w: a completion callback has not returned", server.ErrStuck)
	}
	s.closeEventQueues()
	if !s.log.close(expired) {
		return fmt.Errorf("%w: the log callback has not returned", server.ErrStuck)
	}
	s.closed = true // also if a part has ended badly: that is told once
	return failed
}

//export oargo_server_free
func oargo_server_free(h C.uintptr_t) {
	s := serverOf(h)
	unregisterOpen(s)
	s.mu.Lock()
	s.closed = true // of one that never started, too: nobody is to close what is gone
	s.mu.Unlock()
	s.log.close(nil)
	s.results.stop(nil)
	s.results.free()
	s.entries.free()
	s.groups.free()
	s.parts.release()
	cgo.Handle(h).Delete()
}

// readyLookEvery is how often a replica that applies is looked at: nothing tells of every entry.
const readyLookEvery = 5 * time.Millisecond

//export oargo_server_wait_ready
func oargo_server_wait_ready(h C.uintptr_t, group C.uint64_t, timeout C.int64_t, e *C.struct_oar_task) {
	runInBackground(e, func() (status C.oar_status) {
		defer recoverAsStatus(&status)
		b := serverOf(h)
		s, err := b.running()
		if err != nil {
			return fail(err, C.OAR_ERR_ORDER)
		}
		ctx, cancel := timeoutContext(timeout)
		defer cancel()
		ticker := time.NewTicker(readyLookEvery)
		defer ticker.Stop()
		var want ready
		for {
			ok, err := want.look(s, raft.GroupID(group))
			if err != nil || ok {
				return fail(err, C.OAR_ERR_FENCED)
			}
			select {
			case <-ctx.Done():
				return fail(fmt.Errorf("%w: %s", errTimeout, want.why), C.OAR_ERR_TIMEOUT)
			case <-b.stopped:
				return fail(server.ErrClosed, C.OAR_ERR_CLOSED)
			case <-ticker.C:
			}
		}
	})
}

// ready is what a server waits for: to have applied what was committed when it learned of its leader.
type ready struct {
	refused time.Time // since when the others refuse this server; zero: they do not
	leader  raft.ServerID
	term    raft.Term
	index   raft.Index
	why     string // it is not ready
}

// refusalLasts is how long a server has to be refused for it to be told so. A refusal that was overtaken passes: at a group's
// birth, a server that asked for it before it had it may be answered afterwards.
const refusalLasts = time.Second

func (r *ready) look(s *running, group raft.GroupID) (bool, error) {
	st, ok := s.GroupStatus(group)
	switch {
	case st.Refusal == "":
		r.refused = time.Time{}
	case r.refused.IsZero():
		r.refused = time.Now()
	}
	switch {
	case !ok:
		return false, server.ErrNoGroup
	case st.Fenced != nil:
		return false, fmt.Errorf("%w: %w", server.ErrFenced, st.Fenced)
	case st.Refusal != "" && time.Since(r.refused) >= refusalLasts:
		return false, fmt.Errorf("%w: %s", errRefused, st.Refusal)
	case st.Refusal != "":
		r.why = st.Refusal
		return false, nil
	case st.NoSnapshot != nil:
		r.why = st.NoSnapshot.Error()
	case st.Leader == 0:
		r.why = "no leader is known"
		if len(st.BirthMissing) > 0 {
			r.why = fmt.Sprintf("the group is not bootstrapped yet: servers %v have not answered", st.BirthMissing)
		}
	case st.Commit == 0:
		r.why = "nothing is committed yet"
	}
	if st.Leader == 0 || st.Commit == 0 || st.NoSnapshot != nil {
		*r = ready{refused: r.refused, why: r.why}
		return false, nil
	}
	if r.leader != st.Leader || r.term != st.Term {
		r.leader, r.term, r.index = st.Leader, st.Term, st.Commit
		if st.Role == raft.RoleLeader { // its own no-op, so that reads and proposals go through at once
			r.index = st.Next - 1
		}
	}
	r.why = fmt.Sprintf("server %d is leader, but this server has applied only %d of %d entries", r.leader, st.Applied, r.index)
	return st.Applied >= r.index, nil
}

//export oargo_server_wait_stopped
func oargo_server_wait_stopped(h C.uintptr_t, timeout C.int64_t, e *C.struct_oar_task) {
	runInBackground(e, func() (status C.oar_status) {
		defer recoverAsStatus(&status)
		b := serverOf(h)
		ctx, cancel := timeoutContext(timeout)
		defer cancel()
		s := b.started.Load()
		if s == nil {
			_, err := b.running()
			return fail(err, C.OAR_ERR_ORDER)
		}
		select {
		case <-s.Done():
		case <-ctx.Done():
			select {
			case <-s.Done(): // select draws lots where both are ready, as with a timeout of 0
			default:
				return fail(fmt.Errorf("%w: the server is still running", errTimeout), C.OAR_ERR_TIMEOUT)
			}
		}
		err := s.Err()
		if err == nil || errors.Is(err, server.ErrClosed) {
			return fail(server.ErrClosed, C.OAR_ERR_CLOSED)
		}
		return fail(fmt.Errorf("%w: %w", server.ErrFenced, err), C.OAR_ERR_FENCED)
	})
}

//export oargo_server_snapshot
func oargo_server_snapshot(h C.uintptr_t, group C.uint64_t, timeout C.int64_t, e *C.struct_oar_task) {
	runInBackground(e, func() (status C.oar_status) {
		defer recoverAsStatus(&status)
		s, err := serverOf(h).running()
		if err != nil {
			return fail(err, C.OAR_ERR_ORDER)
		}
		ctx, cancel := timeoutContext(timeout)
		defer cancel()
		err = s.TakeSnapshot(ctx, raft.GroupID(group))
		if err != nil && ctx.Err() != nil && !errors.Is(err, server.ErrNotSent) {
			err = fmt.Errorf("%w: %w", errPending, err)
		}
		return fail(err, C.OAR_ERR_IO)
	})
}
