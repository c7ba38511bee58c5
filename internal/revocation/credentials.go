package revocation

import (
	"net"

	"github.com/oarlock/oarlock/internal/wire"
)

// Credentials is what a server needs to know about the secret or the certificates that the list applies to.
type Credentials interface {
	// IsClient reports whether the caller has presented a token, or a certificate that is not a server's.
	IsClient(conn net.Conn) bool
	// Check returns the error for the requests of such a caller, or nil. The result changes only with the Keeper's View.
	Check(conn net.Conn) error
	// Resolve returns all fields of the result except the list and the vanished names. It refuses to revoke the caller or a server.
	Resolve(request wire.RevokeRequest, caller net.Conn) (wire.RevokeResult, error)
	// ListOf returns the list that the lines of another server's file stand for.
	ListOf(lines []string) List
	// LinesToCopy returns the lines that a joining server needs in its own file, because they may revoke a server.
	LinesToCopy() []string
	// IsOfServer reports whether a name is known to match a server's certificate. In a file, it would shut out that server.
	IsOfServer(name string) bool
	// CopyLines adds another server's LinesToCopy to the file of this one.
	CopyLines(lines []string) error
}
