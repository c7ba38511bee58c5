package main

/*
#include "internal.h"
*/
import "C"

import (
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"unsafe"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/sharedport"
)

// sharedPort receives the connections that the application has accepted for a server.
type sharedPort struct {
	inbox *sharedport.Inbox
	// allowsRemote reports whether other machines may connect. It is nil until the server's configuration is final.
	allowsRemote atomic.Pointer[bool]
}

// usePort gives the server the application's port and dialer, if the options ask for them. Opening the server
// must not fail afterwards, because the server takes ownership of the dialer.
func (s *serverBinding) usePort(o *C.oar_server_options) {
	if o.flags&C.OAR_SERVER_SHARED_PORT != 0 {
		s.port = &sharedPort{inbox: sharedport.NewInbox(nil)}
		s.options.Listener = s.port.inbox
	}
	if s.object.dialer != nil {
		dialer := &hostPart{c: s.object.dialer}
		s.object.dialer, s.options.Dial = nil, hostNetwork{dialer.c}.Dial
		s.parts = append(s.parts, hostParts{dialer}.retain()...)
	}
}

// configure records whether c allows remote connections. Until it is called, accept closes all connections. p may be nil.
func (p *sharedPort) configure(c *config.Config) {
	if p != nil {
		spec, err := c.InternalSpec(c.Members[0].ID) // All members have the same protection.
		allowed := err == nil && spec.AdmitsOtherMachines()
		p.allowsRemote.Store(&allowed)
	}
}

// close closes the connections that no server has taken. p may be nil.
func (p *sharedPort) close() {
	if p != nil {
		_ = p.inbox.Close() // It cannot fail.
	}
}

// accept passes a duplicate of a socket to the server.
func (p *sharedPort) accept(fd int, head []byte) error {
	conn, err := duplicateConn(fd)
	if err != nil {
		return err
	}
	allowsRemote := p.allowsRemote.Load()
	if allowsRemote == nil {
		return conn.Close() // The server has not started yet. The peer will retry.
	}
	// Check the address of each connection, because the server cannot know in advance where the application listens.
	if local, isTCP := conn.LocalAddr().(*net.TCPAddr); isTCP && !local.IP.IsLoopback() && !*allowsRemote {
		return errors.Join(fmt.Errorf("%w: the connection has arrived at %s, which other machines can reach, but there is no TLS: "+
			"set $OARLOCK_SECRET, configure TLS, or set OAR_NODE_INSECURE if everyone on that network may read and write all data", server.ErrDenied, local), conn.Close())
	}
	switch err := p.inbox.Hand(conn, head); {
	case errors.Is(err, net.ErrClosed):
		return server.ErrClosed
	case err != nil:
		return fmt.Errorf("%w: %w", server.ErrBusy, err)
	}
	return nil
}

// duplicateConn returns a net.Conn for a duplicate of the application's stream socket. The original descriptor stays open.
func duplicateConn(fd int) (net.Conn, error) {
	kind, err := syscall.GetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_TYPE)
	if err == nil {
		_, err = syscall.Getpeername(fd)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: file descriptor %d is not a connected socket: %w", errArgument, fd, err)
	}
	if kind != syscall.SOCK_STREAM {
		return nil, fmt.Errorf("%w: the type of socket %d is not SOCK_STREAM", errArgument, fd)
	}
	defer postponeForks()()
	// Duplicate the descriptor first, because closing the os.File would otherwise close the application's socket.
	duplicate, _, errno := syscall.Syscall(syscall.SYS_FCNTL, uintptr(fd), syscall.F_DUPFD_CLOEXEC, 0)
	if errno != 0 {
		return nil, fmt.Errorf("cannot duplicate socket %d: %w", fd, errno)
	}
	file := os.NewFile(duplicate, "accepted socket")
	defer file.Close() //nolint:errcheck // nothing was written to it
	return fileConn(file)
}

//export oargo_server_accept
func oargo_server_accept(h C.uintptr_t, fd C.int, head unsafe.Pointer, n C.size_t) (status C.oar_status) {
	defer recoverAsStatus(&status)
	port := serverOf(h).port
	if port == nil {
		return fail(errors.New("the server was opened without OAR_SERVER_SHARED_PORT"), C.OAR_ERR_ORDER)
	}
	return fail(port.accept(int(fd), callersBytes(head, n)), C.OAR_ERR_IO)
}

// oargo_recognize decides from a connection's first bytes whether it is for oarlock or for the application. The results
// have the same numbers in C and Go.
//
//export oargo_recognize
func oargo_recognize(head unsafe.Pointer, n C.size_t, owner *C.uint32_t) (status C.oar_status) {
	defer recoverAsStatus(&status)
	*owner = C.uint32_t(sharedport.Recognize(callersBytes(head, min(n, sharedport.HeadBytesMax))))
	return C.OAR_OK
}

// This fails to compile unless the two constants are equal.
var _ = [1]struct{}{}[C.OAR_HEAD_BYTES_MAX-sharedport.HeadBytesMax]
