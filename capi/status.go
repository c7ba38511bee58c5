package main

/*
#include "internal.h"
*/
import "C"

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

//export oargo_server_group_info
func oargo_server_group_info(h C.uintptr_t, group C.uint64_t, out *C.oar_group_info) (status C.oar_status) {
	defer recoverAsStatus(&status)
	s, err := serverOf(h).currentServer()
	if err != nil {
		return fail(err, C.OAR_ERR_ORDER)
	}
	st, ok := s.GroupStatus(raft.GroupID(group))
	if !ok {
		return fail(fmt.Errorf("%w: %d", server.ErrNoGroup, group), C.OAR_ERR_NO_GROUP)
	}
	*out = C.oar_group_info{
		struct_size: out.struct_size, role: roleNumber(st.Role), group: group, term: C.uint64_t(st.Term), leader: C.uint64_t(st.Leader),
		commit_index: C.uint64_t(st.Commit), applied_index: C.uint64_t(st.Applied), last_index: C.uint64_t(max(st.Next, 1) - 1),
		snapshot_index: C.uint64_t(st.Snapshot), sessions: C.uint64_t(max(st.Sessions, 0)), commands: C.uint64_t(st.Commands),
		fenced: boolToC(st.Fenced != nil), refused: boolToC(st.Refusal != ""),
		voters: C.uint32_t(len(st.Membership.Voters)), learners: C.uint32_t(len(st.Membership.Learners)),
		membership_index: C.uint64_t(st.MembershipIndex), successor: C.uint64_t(st.Successor), flags: groupFlags(&st),
		priority: C.uint32_t(st.Priority), version: C.uint64_t(st.Upgrade.Version),
	}
	return C.OAR_OK
}

func groupFlags(st *server.GroupStatus) (flags C.uint32_t) {
	for _, one := range []struct {
		holds bool
		bit   C.uint32_t
	}{
		{st.Membership.Changing(), C.OAR_GROUP_CHANGING},
		{st.Removed, C.OAR_GROUP_REMOVED},
		{st.Transferring, C.OAR_GROUP_TRANSFERRING},
		{st.Lease, C.OAR_GROUP_LEASE},
		{st.StorageHung, C.OAR_GROUP_STORAGE_HUNG},
		{st.ApplyHung > 0, C.OAR_GROUP_APPLY_HUNG},
		{st.Upgrade.Finalized, C.OAR_GROUP_FINALIZED},
		{st.Upgrade.Held, C.OAR_GROUP_HELD},
		{len(st.Checks.Differences) > 0, C.OAR_GROUP_DIFFERS},
		{st.Checks.Quarantined, C.OAR_GROUP_QUARANTINED},
		{st.Witness, C.OAR_GROUP_WITNESS},
	} {
		if one.holds {
			flags |= one.bit
		}
	}
	return flags
}

//export oargo_server_identity
func oargo_server_identity(h C.uintptr_t, out *C.oar_identity) (status C.oar_status) {
	defer recoverAsStatus(&status)
	n, err := serverOf(h).startedNode()
	if err != nil {
		return fail(err, C.OAR_ERR_ORDER)
	}
	s := n.Server()
	if n.Waiting() || s != n.Server() { // The store of a waiting server is temporary, and must not be added to a cluster.
		return fail(errors.New("the server has no store yet; call oar_server_wait_ready first"), C.OAR_ERR_NOT_READY)
	}
	who := s.Status().Identity
	out.server = C.uint64_t(who.Server)
	for i, b := range who.Cluster {
		out.cluster[i] = C.uchar(b)
	}
	for i, b := range who.Store {
		out.store[i] = C.uchar(b)
	}
	return C.OAR_OK
}

func boolToC(b bool) C.uint32_t {
	if b {
		return 1
	}
	return 0
}

//export oargo_server_status_json
func oargo_server_status_json(h C.uintptr_t, out **C.char) (status C.oar_status) {
	defer recoverAsStatus(&status)
	s, err := serverOf(h).currentServer()
	if err != nil {
		return fail(err, C.OAR_ERR_ORDER)
	}
	text, err := monitor.JSON(s.Status())
	if err == nil {
		*out = C.CString(string(text))
	}
	return fail(err, C.OAR_ERR_INTERNAL)
}

//export oargo_server_metrics
func oargo_server_metrics(h C.uintptr_t, out **C.char) (status C.oar_status) {
	defer recoverAsStatus(&status)
	s, err := serverOf(h).currentServer()
	if err != nil {
		return fail(err, C.OAR_ERR_ORDER)
	}
	text, err := monitor.Text(s)
	if err == nil {
		*out = C.CString(string(text))
	}
	return fail(err, C.OAR_ERR_INTERNAL)
}
