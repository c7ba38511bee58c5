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
	"slices"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// extraGroup holds the resources of a group other than the default group.
type extraGroup struct {
	id          raft.GroupID
	machine     *C.struct_oar_machine // nil in pull mode
	closed      bool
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
	atStart := o.flags&C.OAR_OPEN_AT_START != 0
	n, err := s.startedNode()
	switch {
	case atStart && err == nil:
		return fmt.Errorf("%w: OAR_OPEN_AT_START is set, but the server was already started", errWrongState)
	case atStart && (id == raft.DefaultGroup || slices.ContainsFunc(s.groupsAtStart, func(g pendingGroup) bool { return g.ID == id })):
		return fmt.Errorf("%w: group %d is already open", errWrongState, id)
	case atStart:
	case err != nil:
		return err
	default:
		if _, open := n.Server().GroupStatus(id); open {
			return fmt.Errorf("%w: group %d is already open", errWrongState, id)
		}
	}
	extra := extraGroup{id: id, machine: m, entries: new(entryBuffer), resultCheck: s.resultCheck.ForGroup(uint64(id))}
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
		StateMachine: newStateMachine(s.withResultCheck(h, features, extra.resultCheck), features),
	}
	for _, member := range callersItems(o.members, o.member_count) {
		g.Founders = append(g.Founders, raft.ServerID(member))
	}
	if pending := (pendingGroup{g, extra.resultCheck}); atStart {
		s.groupsAtStart = append(s.groupsAtStart, pending)
	} else if err := pending.open(n.OpenGroup); err != nil {
		return err
	}
	s.extraGroups = append(s.extraGroups, extra)
	return nil
}

//export oargo_server_close_group
func oargo_server_close_group(h C.uintptr_t, group C.uint64_t, erase C.bool, timeout C.int64_t, task *C.struct_oar_task) {
	runOnNode(h, timeout, task, C.OAR_ERR_IO, func(ctx context.Context, n *node.Node) error {
		return serverOf(h).closeGroup(ctx, n.Server(), raft.GroupID(group), bool(erase))
	})
}

// closeGroup closes or erases a group, and then destroys its state machine.
func (s *serverBinding) closeGroup(ctx context.Context, running *server.Server, id raft.GroupID, erase bool) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.closing, cancel)()
	s.mu.Lock() // Hold the lock, so that no thread reopens the group before its old state machine is destroyed.
	defer s.mu.Unlock()
	if s.closing.Err() != nil {
		return server.ErrClosed
	}
	if erase {
		err = running.EraseGroup(ctx, id)
	} else {
		err = running.CloseGroup(ctx, id)
	}
	if _, open := running.GroupStatus(id); !open {
		for i := range s.extraGroups {
			if g := &s.extraGroups[i]; g.id == id && !g.closed {
				g.closed = true
				g.resultCheck.Close()
				C.oar_machine_destroy(g.machine)
			}
		}
	}
	if err != nil && s.closing.Err() != nil {
		return server.ErrClosed
	}
	return err
}

// pendingGroup is a group that is about to be opened.
type pendingGroup struct {
	node.Group
	resultCheck *apply.ResultCheck
}

func (g pendingGroup) open(open func(node.Group) error) error {
	g.resultCheck.Load()
	return open(g.Group)
}

// groupOpener returns the function that opens the groups with OAR_OPEN_AT_START, or nil if there are none.
func (s *serverBinding) groupOpener() func(func(node.Group) error) error {
	groups := s.groupsAtStart
	if len(groups) == 0 {
		return nil
	}
	return func(open func(node.Group) error) (err error) {
		for _, g := range groups {
			if err == nil || node.StopsStore(err) {
				err = cmp.Or(err, g.open(open))
			}
		}
		if err != nil {
			s.beginClose() // Close the server, because another start would repeat any commands that were executed.
		}
		return err
	}
}

// changeAllGroups makes an encoded membership change in all groups. Its result is that of client.OpChangeMembership for
// the first group that the change concerns.
func changeAllGroups(ctx context.Context, c *client.Client, body []byte) ([]byte, error) {
	change, err := decodeChange(body)
	if err != nil {
		return nil, err
	}
	parts, err := c.ChangeAllGroups(ctx, change, client.AllGroupsOptions{})
	if errors.Is(err, client.ErrSeveralGroups) && !errors.Is(err, client.ErrUnknown) {
		err = withGroupFields(err)
	}
	if err != nil {
		return nil, err
	}
	var at raft.MembershipAt
	if len(parts) > 0 {
		at = parts[0].Members
	} else if at, err = c.Members(ctx); err != nil {
		return nil, err
	}
	return wire.EncodeClientValue(wire.ClientMembershipOf(at))
}

func withGroupFields(err error) error {
	return fmt.Errorf("%w (oar_client_options.group for a client, oar_order.group for a server)", err)
}

// requireSingleGroup fails if the caller has named no group and the cluster has several.
func requireSingleGroup(ctx context.Context, c *client.Client) error {
	err := repeatUntilSent(ctx, func() error { return c.RequireSingleGroup(ctx) })
	if errors.Is(err, client.ErrSeveralGroups) {
		return withGroupFields(err)
	}
	return err
}

// repeatUntilSent repeats a request while no server answers. Like every call of a client, it tries until ctx is done.
func repeatUntilSent(ctx context.Context, request func() error) error {
	for {
		switch err := request(); {
		case err == nil:
			return nil
		case errors.Is(context.Cause(ctx), server.ErrClosed):
			return server.ErrClosed
		case ctx.Err() != nil || !errors.Is(err, client.ErrNotSent):
			return err
		}
	}
}
