package main

/*
#include "internal.h"
*/
import "C"

import (
	"fmt"
	"unsafe"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// moreGroups are the groups of a server other than the first one. serverBinding.mu guards them.
type moreGroups struct {
	config   *config.Config
	member   config.Member
	first    *apply.ResultCheck // of the first group
	declared machineMetadata    // the same

	frames []*entryBuffer
	pasts  []*apply.ResultCheck
}

//export oargo_server_open_group
func oargo_server_open_group(
	h C.uintptr_t, group C.uint64_t, o *C.oar_group_options, m *C.struct_oar_machine, e *C.struct_oar_task,
) {
	runInBackground(e, func() (status C.oar_status) {
		defer recoverAsStatus(&status)
		return fail(serverOf(h).openGroup(raft.GroupID(group), o, m), C.OAR_ERR_CONFIG)
	})
}

// openGroup opens a group. m is nil if the host fetches the work.
func (s *serverBinding) openGroup(id raft.GroupID, o *C.oar_group_options, m *C.struct_oar_machine) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return server.ErrClosed
	}
	started, err := s.running()
	if err != nil {
		return err
	}
	if _, open := started.GroupStatus(id); open {
		return fmt.Errorf("%w: group %d is already open", errWrongState, id)
	}
	g := config.Group{ID: id, New: o.flags&C.OAR_OPEN_NEW_GROUP != 0}
	for _, member := range unsafe.Slice(o.members, o.member_count) {
		g.Founders = append(g.Founders, raft.ServerID(member))
	}
	f, past := new(entryBuffer), s.groups.first.ForGroup(uint64(id))
	d := s.groups.declared
	d.resultBytesMax = uint64(o.result_bytes_max)
	if m != nil {
		g.StateMachine = newPushMachine(m, f, past, d)
	} else {
		g.StateMachine = newPullMachine(s.object.work, C.uint64_t(id), f, o.pull_flags, past, d)
	}
	options, err := s.groups.config.GroupOptions(s.groups.member, g)
	if err != nil {
		return err
	}
	past.Load()
	if err := started.OpenGroup(options); err != nil {
		return err
	}
	s.groups.frames, s.groups.pasts = append(s.groups.frames, f), append(s.groups.pasts, past)
	return nil
}

func (g *moreGroups) close() {
	for _, past := range g.pasts {
		past.Close()
	}
}

func (g *moreGroups) free() {
	for _, f := range g.frames {
		f.free()
	}
}
