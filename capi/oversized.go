package main

/*
#include "internal.h"
*/
import "C"

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/server"
)

//export oargo_client_command_bytes_max
func oargo_client_command_bytes_max(h C.uintptr_t) C.size_t {
	defer func() { _ = recover() }() // The limit is then unknown, and the call meets the same failure.
	return C.size_t(admin.Of(clientOf(h).client()).CommandBytesMax())
}

//export oargo_server_command_bytes_max
func oargo_server_command_bytes_max(h C.uintptr_t) C.size_t {
	defer func() { _ = recover() }() // The limit is then unknown, and the call meets the same failure.
	if n := serverOf(h).node.Load(); n != nil {
		return C.size_t(internals.Of(n.Server()).CommandBytesMax())
	}
	return 0
}

// refuseOversized returns an error if C has not copied the call's body. The call fails like any other, by its completion.
func refuseOversized(call *C.struct_oar_call_object) error {
	if call.oversized_len == 0 {
		return nil
	}
	return fmt.Errorf("%w: a request of %d bytes exceeds sizes.command_bytes_max (%d)", server.ErrTooLarge, call.oversized_len, call.exceeded_limit)
}
