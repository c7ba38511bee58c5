package main

/*
#include "internal.h"
*/
import "C"

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"unsafe"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

//export oargo_server_profile
func oargo_server_profile(h C.uintptr_t, group, id C.uint64_t, out **C.oar_profile) (status C.oar_status) {
	defer recoverAsStatus(&status)
	s, err := serverOf(h).currentServer()
	if err != nil {
		return fail(err, C.OAR_ERR_ORDER)
	}
	st, ok := s.GroupStatus(raft.GroupID(group))
	if !ok {
		return fail(fmt.Errorf("%w: %d", server.ErrNoGroup, group), C.OAR_ERR_NO_GROUP)
	}
	return selectProfile(s.Profiles(raft.GroupID(group)), st.Membership, cmp.Or(raft.ServerID(id), st.Leader), out)
}

//export oargo_client_profile
func oargo_client_profile(h C.uintptr_t, id C.uint64_t, timeout C.int64_t, out **C.oar_profile, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		ctx, cancel := timeoutContext(timeout)
		defer cancel()
		st, err := clientOf(h).client().Status(ctx)
		if err == nil && len(st.Groups) == 0 {
			err = server.ErrNoGroup
		}
		if err != nil {
			return asReadFailure(newFailure(err, C.OAR_ERR_IO)).setLastError()
		}
		g := &st.Groups[0]
		return selectProfile(st.Profiles, g.Membership.Membership, cmp.Or(raft.ServerID(id), g.Leader), out)
	})
}

// selectProfile copies the profile of one member to C. An id of 0 means that the caller asked for the leader, but no
// leader is known.
func selectProfile(all map[raft.ServerID]server.Profile, m raft.Membership, id raft.ServerID, out **C.oar_profile) C.oar_status {
	members, _ := memberRoles(m)
	p, announced := all[id]
	switch {
	case id == 0:
		return fail(server.ErrNoLeader, C.OAR_ERR_NO_LEADER)
	case !announced && !slices.ContainsFunc(members, func(member raft.Member) bool { return member.ID == id }):
		return fail(fmt.Errorf("server %d is not a member of the group", id), C.OAR_ERR_NOT_FOUND)
	}
	// Use one C allocation for the struct, the array of tags and the strings.
	texts := stringTable{offset: int(unsafe.Sizeof(C.oar_profile{})) + len(p.Tags)*int(pointerBytes)}
	name := texts.add(p.Name)
	var tags []uint32
	for _, key := range slices.Sorted(maps.Keys(p.Tags)) {
		tags = append(tags, texts.add(key+"="+p.Tags[key]))
	}
	block := C.calloc(1, C.size_t(texts.offset+len(texts.data)))
	if block == nil {
		return fail(errNoMemory, C.OAR_ERR_NO_MEMORY)
	}
	copy(unsafe.Slice((*byte)(unsafe.Add(block, texts.offset)), len(texts.data)), texts.data)
	array := (**C.char)(unsafe.Add(block, unsafe.Sizeof(C.oar_profile{})))
	for i, at := range tags {
		unsafe.Slice(array, len(tags))[i] = (*C.char)(unsafe.Add(block, at))
	}
	*out = (*C.oar_profile)(block)
	**out = C.oar_profile{
		struct_size: C.uint32_t(unsafe.Sizeof(C.oar_profile{})), id: C.uint64_t(id), name: (*C.char)(unsafe.Add(block, name)),
		tags: array, tag_count: C.size_t(len(tags)),
	}
	return C.OAR_OK
}
