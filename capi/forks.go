package main

/*
#include "forks.h"
*/
import "C"

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/oarlock/oarlock/internal/system/forks"
)

func init() {
	forks.Listen, forks.Dial = listenTCP, dialTCP
	forks.Postpone, forks.CloseInChild = postponeForks, closeInChild
}

func postponeForks() (resume func()) {
	C.oar_forks_postpone(true)
	return func() { C.oar_forks_postpone(false) }
}

func closeInChild(c syscall.Conn) (forget func()) {
	raw, err := c.SyscallConn()
	if err != nil {
		return func() {} // The descriptor is closed already.
	}
	return closeRawInChild(raw)
}

func closeRawInChild(raw syscall.RawConn) (forget func()) {
	forget = func() {}
	_ = raw.Control(func(fd uintptr) { // It fails only if the descriptor is closed already.
		identity := C.oar_forks_close_in_child(C.int(fd))
		forget = func() { C.oar_forks_forget(C.int(fd), identity) }
	})
	return forget
}

func dialTCP(ctx context.Context, address string) (net.Conn, error) {
	resume := sync.OnceFunc(postponeForks())
	defer resume()
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		closeRawInChild(raw)
		resume() // The socket exists, and connecting may take long.
		return nil
	}}
	return dialer.DialContext(ctx, "tcp", address)
}

// fileConn is net.FileConn for a connection that a child closes. The caller must postpone forks.
func fileConn(file *os.File) (net.Conn, error) {
	conn, err := net.FileConn(file)
	if socket, ok := conn.(syscall.Conn); ok {
		closeInChild(socket)
	}
	return conn, err
}

// fileListener is net.FileListener for a listener that a child closes. The caller must postpone forks.
func fileListener(file *os.File) (net.Listener, error) {
	return newGuardedListener(net.FileListener(file))
}

func listenTCP(address string) (net.Listener, error) {
	defer postponeForks()()
	return newGuardedListener(net.Listen("tcp", address))
}

// guardedListener is a listener that a child closes, together with its connections. The listeners of package net wait
// and accept in one call, so forks could not be postponed for the second step alone.
type guardedListener struct {
	file    *os.File
	address net.Addr
	forget  func()
	closed  atomic.Bool
}

// newGuardedListener takes over the socket of a listener that was just opened, and closes that listener.
func newGuardedListener(plain net.Listener, err error) (net.Listener, error) {
	if err != nil {
		return nil, err
	}
	defer plain.Close() //nolint:errcheck // it has accepted nothing
	socket, ok := plain.(interface{ File() (*os.File, error) })
	if !ok {
		return nil, fmt.Errorf("the listener at %s has no descriptor", plain.Addr())
	}
	file, err := socket.File()
	if err != nil {
		return nil, err
	}
	return &guardedListener{file: file, address: plain.Addr(), forget: closeInChild(file)}, nil
}

// Accept implements net.Listener.
func (l *guardedListener) Accept() (conn net.Conn, err error) {
	raw, waitErr := l.file.SyscallConn()
	if waitErr == nil {
		waitErr = raw.Read(func(fd uintptr) (done bool) {
			conn, err = acceptWaiting(int(fd))
			for errors.Is(err, syscall.ECONNABORTED) || errors.Is(err, syscall.EINTR) {
				conn, err = acceptWaiting(int(fd))
			}
			return !errors.Is(err, syscall.EAGAIN)
		})
	}
	switch {
	case waitErr != nil && l.closed.Load():
		err = net.ErrClosed
	case waitErr != nil:
		err = waitErr
	case err == nil:
		return conn, nil
	}
	return nil, &net.OpError{Op: "accept", Net: l.address.Network(), Addr: l.address, Err: err}
}

// acceptWaiting accepts a connection without blocking.
func acceptWaiting(listener int) (net.Conn, error) {
	defer postponeForks()()
	fd, _, err := syscall.Accept4(listener, syscall.SOCK_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("accept4", err)
	}
	file := os.NewFile(uintptr(fd), "accepted socket")
	defer file.Close() //nolint:errcheck // nothing was written to it
	conn, err := fileConn(file)
	if err == nil && conn.RemoteAddr() == nil { // The peer has reset the connection.
		return nil, errors.Join(syscall.ECONNABORTED, conn.Close())
	}
	return conn, err
}

// Close implements net.Listener.
func (l *guardedListener) Close() error {
	if l.closed.Swap(true) {
		return net.ErrClosed
	}
	defer l.forget()
	return l.file.Close()
}

// Addr implements net.Listener.
func (l *guardedListener) Addr() net.Addr { return l.address }
