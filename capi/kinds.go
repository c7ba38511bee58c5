package main

/*
#include "internal.h"
*/
import "C"

import (
	"errors"
	"fmt"
	"runtime/cgo"
	"sync"
	"unsafe"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// hostKind adapts a kind of shard that the application has registered to statemachine.Kind.
type hostKind struct {
	server    *serverBinding
	callbacks *C.struct_oar_kind_object // the application's create and drop callbacks; nil in pull mode
}

//export oargo_server_register_kind
func oargo_server_register_kind(h C.uintptr_t, name *C.char, k *C.struct_oar_kind_object, task *C.struct_oar_task) {
	runTask(task, func() error { s := serverOf(h); return s.registerKind(C.GoString(name), hostKind{s, k}) }, C.OAR_ERR_ARGUMENT)
}

func (s *serverBinding) registerKind(name string, k hostKind) error {
	if err := catalog.CheckName("kind", name); err != nil {
		return fmt.Errorf("%w: %w", errArgument, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch _, taken := s.kinds[name]; {
	case s.closing.Err() != nil:
		return server.ErrClosed
	case s.node.Load() != nil:
		return fmt.Errorf("%w: register the kind %q before the server starts", errWrongState, name)
	case taken:
		return fmt.Errorf("%w: the kind %q is already registered", errWrongState, name)
	case s.kinds == nil:
		s.kinds = make(map[string]statemachine.Kind)
	}
	s.kinds[name] = statemachine.Kind{New: k.create, Drop: k.drop}
	return nil
}

// creations holds the shards whose state machines the application is creating, by oar_shard.token. A token is never used
// again, so a late call of oar_shard_attach fails instead of reaching another shard.
var creations struct {
	mu        sync.Mutex
	lastToken C.uint64_t
	byToken   map[C.uint64_t]*shardHost
}

// shardHost is the state machine of one shard. Closing it releases the application's state machine.
type shardHost struct {
	host     // nil until the application calls oar_shard_attach
	features machineFeatures
	server   *serverBinding
	group    C.uint64_t
	machine  *C.struct_oar_machine // nil in pull mode
	entries  entryBuffer
}

func (k hostKind) create(info statemachine.GroupInfo) (statemachine.StateMachine, error) {
	// Allocate no spare bytes in the entry buffer, because a server may have thousands of shards.
	h := &shardHost{server: k.server, group: C.uint64_t(info.ID), entries: entryBuffer{exact: true}}
	if q := k.server.object.work; q != nil {
		C.oar_work_add_shards(q, 1)
	}
	creations.mu.Lock()
	if creations.byToken == nil {
		creations.byToken = make(map[C.uint64_t]*shardHost)
	}
	creations.lastToken++
	token := creations.lastToken
	creations.byToken[token] = h
	creations.mu.Unlock()

	err := k.call(C.OAR_WORK_CREATE, info, token)

	creations.mu.Lock()
	delete(creations.byToken, token)
	creations.mu.Unlock()
	if err == nil && h.host == nil {
		err = errors.New("the program has created no state machine: it must call oar_shard_attach")
	}
	if err != nil {
		return nil, errors.Join(err, h.Close())
	}
	return newStateMachine(h, h.features), nil
}

func (k hostKind) drop(info statemachine.GroupInfo) error { return k.call(C.OAR_WORK_DROP, info, 0) }

// call runs the work item of the given kind or, in push mode, the corresponding callback.
func (k hostKind) call(work C.uint32_t, info statemachine.GroupInfo, token C.uint64_t) error {
	// Refuse if the server is closing. A closing server does not wait for OAR_WORK_DESTROY to finish, so an earlier state
	// machine may still be using the shard's storage.
	if k.server.closing.Err() != nil {
		return server.ErrClosed
	}
	texts := [...]*C.char{C.CString(info.Set), C.CString(info.Kind), C.CString(info.Dir)}
	// Use zeroed memory: when Go writes a pointer field, the garbage collector may read the field's old value.
	shard := (*C.oar_shard)(C.oar_alloc(C.sizeof_oar_shard))
	defer func() {
		C.oar_release(unsafe.Pointer(shard), C.sizeof_oar_shard)
		for _, text := range texts {
			C.free(unsafe.Pointer(text))
		}
	}()
	if shard == nil {
		return errNoMemory
	}
	*shard = C.oar_shard{
		struct_size: C.sizeof_oar_shard, group: C.uint64_t(info.ID), set: texts[0], kind: texts[1], dir: texts[2],
		number: C.uint32_t(info.Shard), count: C.uint32_t(info.Count), token: token,
	}
	var text *C.char
	switch {
	case k.callbacks == nil:
		p := pullHost{queue: k.server.object.work, group: shard.group}
		item := p.newItem(work)
		item.work.shard = shard
		_, err := p.submitAndWait(item, nil)
		return err
	case work == C.OAR_WORK_CREATE:
		return takeCallbackError(C.oar_kind_create(k.callbacks, shard, &text), text)
	default:
		return takeCallbackError(C.oar_kind_drop(k.callbacks, shard, &text), text)
	}
}

//export oargo_shard_attach
func oargo_shard_attach(token C.uint64_t, o *C.oar_shard_machine, m *C.struct_oar_machine) (status C.oar_status) {
	defer recoverAsStatus(&status)
	creations.mu.Lock()
	defer creations.mu.Unlock()
	h := creations.byToken[token]
	switch {
	case h == nil || h.host != nil:
		return fail(fmt.Errorf("%w: call oar_shard_attach once, from oar_kind.create or during OAR_WORK_CREATE", errWrongState), C.OAR_ERR_ORDER)
	case (m == nil) != (h.server.object.work != nil):
		return fail(errors.New("oar_shard_machine.machine must be NULL if the server uses OAR_SERVER_PULL, and is required otherwise"), C.OAR_ERR_ARGUMENT)
	case m == nil:
		h.host, h.features = newPullHost(h.server.object.work, h.group, &h.entries, o.pull_flags)
	default:
		h.machine = m
		h.host, h.features = newPushHost(m, &h.entries)
	}
	h.features.machineMetadata = machineMetadata{
		resultBytesMax: uint64(o.result_bytes_max), application: C.GoString(o.application), version: C.GoString(o.application_version),
		declaration: declarationOf(m, o.pull_declaration), formerNames: stringsFromC(o.former_names, o.former_name_count),
		build: h.server.metadata.build,
	}
	return C.OAR_OK
}

// Close implements io.Closer. It is called once, when no call of the state machine is running.
func (h *shardHost) Close() error {
	defer h.entries.free()
	q := h.server.object.work
	if q == nil {
		C.oar_shard_machine_release(h.machine)
		return nil
	}
	defer C.oar_work_add_shards(q, -1)
	if h.host == nil {
		return nil
	}
	w := &pendingWork{done: make(chan error, 1)}
	item := new(C.struct_oar_work_item)
	item.work.kind, item.work.group = C.OAR_WORK_DESTROY, h.group
	// Request a completion only if the server is not closing. The application's only thread may be busy closing the server,
	// and may fetch this work item late or never.
	if h.server.closing.Err() == nil {
		handle := cgo.NewHandle(w)
		item._go, w.release = C.uintptr_t(handle), handle.Delete
	}
	if C.oar_work_push(q, item) == 0 {
		return errNoMemory
	}
	select {
	case err := <-w.done:
		return err
	case <-h.server.closing.Done():
		return nil
	}
}
