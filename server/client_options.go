package server

import (
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/server/internal/clients"
)

// ClientOptions limits the resources that clients can use. A zero field takes its default.
type ClientOptions struct {
	// ConnectionsMax is the maximum number of client connections. Further clients get ErrBusy. Default: 4096.
	ConnectionsMax int
	// OutstandingMax and OutstandingBytesMax limit the number and total size of pending requests per connection. At
	// either limit, the server stops reading from the connection until some requests complete. Default: 2048 requests
	// and 16 MiB.
	OutstandingMax      int
	OutstandingBytesMax int
	// UnreadBytesMax limits, per connection, the total size of the responses that the client has not read yet. At half
	// this limit, the server stops reading requests from the connection. If a large result would exceed the limit, the
	// client receives an error instead. Default: 16 MiB.
	UnreadBytesMax int
	// RequestTimeout is how long a client may take to send its first request after connecting. The same limit applies
	// to each 64 KiB of a request that the client has started to send. Default: 10 s.
	RequestTimeout time.Duration
	// IdleTimeout is how long an idle connection stays open. Default: 10 min.
	IdleTimeout time.Duration
	// WriteTimeout is how long a client may take to read each 256 KiB of response data. Default: 10 s.
	WriteTimeout time.Duration
	// FilesReserved is the number of file descriptors reserved for the log, snapshots, peer connections and the
	// application. Client connections cannot use these descriptors. Default: 512, but at most half of the process's
	// limit.
	FilesReserved int
	// Authorizer determines each client's access rights. If it is nil, all clients have full access.
	Authorizer Authorizer
}

// Authorizer determines the access rights of clients. Its only method, Authorize(conn net.Conn) Client, is called on
// the connection's goroutine when the first request arrives. With TLS, conn is a *tls.Conn that has completed its
// handshake.
type Authorizer = clients.Authorizer

// Client describes a connected client. Its Right field is the client's access level. Its Name field is used in error
// messages and may be empty.
type Client = clients.Client

// Right is a client's access level.
type Right = wire.Right

// Client access levels, in increasing order. Each level includes all lower levels.
const (
	RightNone  = wire.RightNone  // may only connect and discover server addresses
	RightRead  = wire.RightRead  // may run queries and read server status and membership
	RightWrite = wire.RightWrite // may propose commands
	RightAdmin = wire.RightAdmin // may change membership, transfer leadership, and take snapshots and backups
)

// Validate returns an error if any setting is invalid.
func (o ClientOptions) Validate() error { return clients.Options(o).Validate() }
