// Package sockuser asks the kernel which user has the other end of a TCP connection within this machine.
package sockuser

import "errors"

// Peer returns the user who has the other end of an established loopback connection. That end must have been accepted, if
// this one has dialed. A test that replaces the network also replaces Peer.
var Peer = peer

var (
	// ErrUnsupported means that this system does not tell who owns a socket.
	ErrUnsupported = errors.New("the kernel does not tell which user has a socket")
	// ErrNoOwner means that the other end is closed, or is not on this machine.
	ErrNoOwner = errors.New("no process of this machine has the other end of the connection")
	// ErrUnmapped means that the kernel has reported the id that stands for all users outside this process's user namespace.
	ErrUnmapped = errors.New("the kernel reports its user as nobody, like every user outside the server's user namespace")
)
