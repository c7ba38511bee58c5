package main

/*
#include "internal.h"
*/
import "C"

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"unsafe"
)

var errListen = errors.New("the application's network cannot listen")

// hostNetwork is an oar_network. It implements config.Network.
type hostNetwork struct{ part *C.struct_oar_part }

// Listen implements config.Network.
func (n hostNetwork) Listen(address string) (net.Listener, error) {
	listener, err := adoptSocket(address, true, fileListener, func(at *C.char, fd *C.int, text **C.char) C.oar_status {
		return C.oar_part_listen(n.part, at, fd, text)
	})
	if err != nil {
		return nil, fmt.Errorf("%w on %s: %w", errListen, address, err)
	}
	return listener, nil
}

// Dial implements config.Network.
func (n hostNetwork) Dial(ctx context.Context, address string) (conn net.Conn, err error) {
	cancelled, cancel, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", address, err)
	}
	defer cancelled.Close() //nolint:errcheck // the pipe only signals cancellation
	defer cancel.Close()    //nolint:errcheck // the pipe only signals cancellation
	// Signal cancellation through the pipe. Ignore the write error: it occurs only if Dial has already returned and closed
	// the pipe.
	defer context.AfterFunc(ctx, func() { _, _ = cancel.Write([]byte{1}) })()
	conn, err = adoptSocket(address, false, fileConn, func(at *C.char, fd *C.int, text **C.char) C.oar_status {
		return C.oar_part_connect(n.part, at, C.int(cancelled.Fd()), fd, text)
	})
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", address, err)
	}
	return conn, nil
}

// adoptSocket calls a callback, validates the socket that it returns, and takes ownership of the socket.
func adoptSocket[T any](
	address string, listening bool, duplicate func(*os.File) (T, error), callback func(*C.char, *C.int, **C.char) C.oar_status,
) (none T, _ error) {
	var text *C.char
	at, fd := C.CString(address), C.int(-1)
	defer C.free(unsafe.Pointer(at))
	if callback(at, &fd, &text) != C.OAR_OK {
		defer C.free(unsafe.Pointer(text))
		return none, errors.New(C.GoString(text))
	}
	kind, err := syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_TYPE)
	// Do not close the descriptor: it is not a socket, so it may be an unrelated file of the application.
	if err != nil {
		return none, fmt.Errorf("the callback returned file descriptor %d, which is not a socket: %w", fd, err)
	}
	defer postponeForks()()
	file := os.NewFile(uintptr(fd), address)
	defer file.Close() //nolint:errcheck // nothing was written to it
	accepts, err := syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_ACCEPTCONN)
	switch {
	case err != nil:
		return none, err
	case kind != syscall.SOCK_STREAM:
		return none, errors.New("the callback returned a socket whose type is not SOCK_STREAM")
	case listening && accepts == 0:
		return none, errors.New("the callback returned a socket without calling listen() on it")
	case !listening:
		if _, err := syscall.Getpeername(int(fd)); err != nil {
			return none, fmt.Errorf("the callback returned a socket that is not connected: %w", err)
		}
	}
	return duplicate(file)
}

//export oargo_network_check
func oargo_network_check(p *C.struct_oar_part, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		if violation := checkNetwork(hostNetwork{p}); violation != nil {
			return checkFailed("network", violation)
		}
		return C.OAR_OK
	})
}
