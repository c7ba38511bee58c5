// Package forks keeps oarlock's ports, connections and locks out of a child that the host forks without exec
// (design/bindings.md#forks). A Go program cannot fork in that way, so the defaults take no precautions. The C library
// replaces the variables when it is loaded.
package forks

import (
	"context"
	"net"
	"syscall"
)

var (
	// Listen opens a TCP listener. A child inherits neither the listener nor its connections.
	Listen = func(address string) (net.Listener, error) { return net.Listen("tcp", address) }

	// Dial opens a TCP connection that a child does not inherit. The host in address must need no lookup.
	Dial = func(ctx context.Context, address string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}

	// Postpone makes forks wait until resume is called, so do only a few system calls before that.
	Postpone = func() (resume func()) { return func() {} }

	// CloseInChild makes every child close a descriptor. Postpone forks from before you open it until after this call.
	// If the host can open the same file, call forget after you have closed the descriptor.
	CloseInChild = func(syscall.Conn) (forget func()) { return func() {} }
)
