package main

/*
#include "internal.h"
*/
import "C"

import (
	"fmt"
	"unsafe"

	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/raft"
)

// oargo_parse_members returns one C allocation: an array with the caller's stride, followed by the addresses. See
// docs/dev/design/bindings.md#lists-of-members.
//
//export oargo_parse_members
func oargo_parse_members(list *C.char, stride C.size_t, out **C.oar_member, count *C.size_t) (status C.oar_status) {
	defer recoverAsStatus(&status)
	members, err := launch.ParseMembers(C.GoString(list))
	if err != nil {
		return fail(err, C.OAR_ERR_CONFIG)
	}
	texts := stringTable{offset: len(members) * int(stride)}
	addressAt := make(map[raft.ServerID]uint32)
	for _, m := range members {
		if _, repeated := addressAt[m.ID]; repeated {
			return fail(fmt.Errorf("oarlock: member %d is listed twice; give each server its own id", m.ID), C.OAR_ERR_CONFIG)
		}
		addressAt[m.ID] = texts.add(m.Address)
	}
	block := C.calloc(1, C.size_t(texts.offset+len(texts.data)))
	if block == nil {
		return fail(errNoMemory, C.OAR_ERR_NO_MEMORY)
	}
	copy(unsafe.Slice((*byte)(unsafe.Add(block, texts.offset)), len(texts.data)), texts.data)
	for i, m := range members {
		to := (*C.oar_member)(unsafe.Add(block, i*int(stride)))
		to.struct_size = C.uint32_t(stride)
		to.id = C.uint64_t(m.ID)
		to.address = (*C.char)(unsafe.Add(block, addressAt[m.ID]))
	}
	*out, *count = (*C.oar_member)(block), C.size_t(len(members))
	return C.OAR_OK
}
