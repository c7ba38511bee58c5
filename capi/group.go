package main

/*
#include "internal.h"
*/
import "C"

import (
	"context"
	"errors"
	"fmt"
	"unsafe"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// extraGroup holds the resources of a group other than the default group.
type extraGroup struct {
	entries     *entryBuffer
	resultCheck *apply.ResultCheck
}

//export oargo_server_open_group
func oargo_server_open_group(
	h C.uintptr_t, group C.uint64_t, o *C.oar_group_options, m *C.struct_oar_machine, task *C.struct_oar_task,
) {
	runTask(task, func() error { return serverOf(h).openGroup(raft.GroupID(group), o, m) }, C.OAR_ERR_CONFIG)
}

// openGroup opens an additional group. In pull mode, m is nil.
func (s *serverBinding) openGroup(id raft.GroupID, o *C.oar_group_options, m *C.struct_oar_machine) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing.Err() != nil {
		return server.ErrClosed
	}
	n, err := s.startedNode()
	if err != nil {
		return err
	}
	if _, open := n.Server().GroupStatus(id); open {
		return fmt.Errorf("%w: group %d is already open", errWrongState, id)
	}
	extra := extraGroup{entries: new(entryBuffer), resultCheck: s.resultCheck.ForGroup(uint64(id))}
	var h host
	var features machineFeatures
	if m != nil {
		h, features = newPushHost(m, extra.entries)
	} else {
		h, features = newPullHost(s.object.work, C.uint64_t(id), extra.entries, o.pull_flags)
	}
	features.machineMetadata = s.metadata
	features.resultBytesMax, features.declaration = uint64(o.result_bytes_max), declarationOf(m, o.pull_declaration)
	g := node.Group{
		ID: id, New: o.flags&C.OAR_OPEN_NEW_GROUP != 0,
		StateMachine: newStateMachine(withResultCheck(h, features, extra.resultCheck), features),
	}
	for _, member := range unsafe.Slice(o.members, o.member_count) {
		g.Founders = append(g.Founders, raft.ServerID(member))
	}
	extra.resultCheck.Load()
	if err := n.OpenGroup(g); err != nil {
		return err
	}
	s.extraGroups = append(s.extraGroups, extra)
	return nil
}

// requireSingleGroup fails if the caller has named no group and the cluster has several. Like every other call of a
// client, it keeps trying until ctx is done.
func requireSingleGroup(ctx context.Context, c *client.Client) error {
	for {
		err := c.RequireSingleGroup(ctx)
		switch {
		case err == nil:
			return nil
		case errors.Is(context.Cause(ctx), server.ErrClosed):
			return server.ErrClosed
		case errors.Is(err, client.ErrSeveralGroups):
			return fmt.Errorf("%w (oar_client_options.group for a client, oar_order.group for a server)", err)
		case ctx.Err() != nil || !errors.Is(err, client.ErrNotSent):
			return err
		}
	}
}
