package server

import (
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/server/internal/clients"
)

// ClientOptions limits the resources that clients can use. A zero field takes its default.
type ClientOptions struct {
	// ConnectionsMax is the maximum number of connections. Default: 4096. Further clients get the error busy.
	ConnectionsMax int
	// OutstandingMax and OutstandingBytesMax limit the unanswered requests of one connection. Default: 2048, and 16
	// MiB. At the limit, the server stops reading from the connection until it has answered some.
	OutstandingMax      int
	OutstandingBytesMax int
	// UnreadBytesMax limits the answers of one connection that the client has not read yet. Default: 16 MiB. At half
	// this limit, the server stops reading from the connection. A long result that would exceed it is replaced by an
	// error.
	UnreadBytesMax int
	// RequestTimeout is the time limit for the first request of a connection, and for each further 64 KiB of a request.
	// Default: 10 s.
	RequestTimeout time.Duration
	// IdleTimeout is how long an idle connection stays open. Default: 10 min.
	IdleTimeout time.Duration
	// WriteTimeout is the time limit for a client to read 256 KiB of answers. Default: 10 s.
	WriteTimeout time.Duration
	// FilesReserved is the number of file descriptors that clients cannot use. Default: 512, but at most half of the
	// process's limit. The log, snapshots, other servers and the application need them.
	FilesReserved int
	// Authorizer decides what each client may do. If it is nil, every client may do everything.
	Authorizer Authorizer
}

// Authorizer decides what clients may do. Its method Authorize(conn net.Conn) Client is called with the first request
// of each connection, on a goroutine of that connection. With TLS, conn is a *tls.Conn after its handshake.
type Authorizer = clients.Authorizer

// Client describes a connected client. Name is for error messages, and may be empty. Right is what the client may do.
type Client = clients.Client

// Right is what a client may do.
type Right = wire.Right

// The rights of clients. Each includes those before it.
const (
	RightNone  = wire.RightNone  // to connect, and to learn the addresses of the servers
	RightRead  = wire.RightRead  // queries, and the status of servers and members
	RightWrite = wire.RightWrite // commands
	RightAdmin = wire.RightAdmin // changes of members and leadership, snapshots and backups
)

// Validate returns an error that names all invalid settings.
func (o ClientOptions) Validate() error { return clients.Options(o).Validate() }
