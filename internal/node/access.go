package node

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/revocation"
	"github.com/oarlock/oarlock/internal/system/sockuser"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// access has the rules for connections that hold without any [rights] (design/operations.md#other-users, #removed-servers).
type access struct {
	files       *certs.Files // nil without credentials
	revoked     *revocation.Keeper
	ownUserOnly bool
	logger      *slog.Logger
	warned      sync.Once
	peerKeys    sync.Map // for each raft.ServerID that this server has dialed, the id in its certificate
}

func (s *Server) newAccess(files *certs.Files) *access {
	return &access{files: files, revoked: s.revoked, ownUserOnly: files == nil && !s.spec.Insecure && s.spec.usesSockets(), logger: s.logger}
}

// usesSockets reports whether the member's connections belong to the kernel, and not to a Network of the program.
func (s *Spec) usesSockets() bool {
	network := s.network()
	if dialing, ok := network.(dialingNetwork); ok {
		network = dialing.Network
	}
	switch network.(type) {
	case *TCP, *Listening:
		return true
	}
	return false
}

// requireOwnUser returns an error if a loopback connection without credentials leads to another user of this machine.
func (a *access) requireOwnUser(conn net.Conn) error {
	local, isTCP := conn.LocalAddr().(*net.TCPAddr)
	remote, hasRemote := conn.RemoteAddr().(*net.TCPAddr)
	isLoopback := isTCP && hasRemote && local.IP.IsLoopback()
	if !a.ownUserOnly || !isLoopback || hasCertificate(conn) {
		return nil
	}
	uid, err := sockuser.Peer(local.AddrPort(), remote.AddrPort())
	switch {
	case errors.Is(err, sockuser.ErrUnsupported):
		a.warned.Do(func() {
			a.logger.Warn("every user of this machine can connect; use a secret to prevent that", "reason", err)
		})
		return nil
	case errors.Is(err, sockuser.ErrNoOwner), errors.Is(err, sockuser.ErrUnmapped):
		return fmt.Errorf("cannot tell which user connects (%w); %s", err, otherUserAdvice)
	case err != nil:
		return wire.Reword(wire.ErrBusy, "cannot ask the kernel which user connects: %v", err)
	case uid != 0 && uid != os.Geteuid():
		return fmt.Errorf("the connection belongs to another user (uid %d); %s", uid, otherUserAdvice)
	}
	return nil
}

const otherUserAdvice = "a server without credentials admits only its own user and root: give servers and clients a secret " +
	"(`oarlock secret`), or set cluster.insecure = true to admit everyone"

// hasCertificate reports whether the program's own TLS has authenticated the other side.
func hasCertificate(conn net.Conn) bool {
	var state tls.ConnectionState
	if secure := certs.FindTLS(conn); secure != nil {
		state = secure.ConnectionState()
	}
	return len(state.PeerCertificates) > 0
}

// admitDialed implements tcp.Options.AdmitDialed. Another user could listen at the address of a stopped server, and would
// be sent the log.
func (a *access) admitDialed(conn net.Conn, peer raft.ServerID) error {
	a.peerKeys.Store(peer, certs.ServerOf(conn))
	return a.requireOwnUser(conn)
}

// RestrictClient returns the check for each request of a client, or nil. isMember reports whether a server is in any group.
func (a *access) RestrictClient(conn net.Conn, isMember func(raft.ServerID) bool) wire.RequestCheck {
	if err := a.requireOwnUser(conn); err != nil {
		return a.refuseUser(conn, err)
	}
	key := certs.ServerOf(conn)
	if a.files == nil || key == 0 || key == a.files.OwnServer() {
		return nil
	}
	return func(method wire.Method, group raft.GroupID, change *raft.MembershipChange) error {
		if isMember(key) || isPartOfJoin(key, method, group, change) || a.isKeyOfMember(key, isMember) {
			return nil
		}
		// The client retries, because it may be joining, or this server may not know yet that it has joined.
		return wire.Reword(wire.ErrBusy, "permission denied: the certificate is that of server %d, which is in no group; "+
			"add that server, or use a client's certificate", key)
	}
}

// refuseUser returns the check for a connection that requireOwnUser has refused. A lookup that has failed, for example for
// lack of file descriptors, is repeated, because a client keeps its connection and does not retry after a denial.
func (a *access) refuseUser(conn net.Conn, refusal error) wire.RequestCheck {
	return func(wire.Method, raft.GroupID, *raft.MembershipChange) error {
		if errors.Is(refusal, wire.ErrBusy) {
			refusal = a.requireOwnUser(conn)
		}
		if refusal == nil || errors.Is(refusal, wire.ErrBusy) {
			return refusal
		}
		return fmt.Errorf("%w: %w", wire.ErrDenied, refusal)
	}
}

// isKeyOfMember reports whether a member runs with the certificate that was issued for another id.
func (a *access) isKeyOfMember(key raft.ServerID, isMember func(raft.ServerID) bool) bool {
	for peer, presented := range a.peerKeys.Range {
		if presented == key && isMember(peer.(raft.ServerID)) {
			return true
		}
	}
	return false
}

// isPartOfJoin reports whether a server needs a request to join, or to finish its own removal. None shows the application's data.
func isPartOfJoin(key raft.ServerID, method wire.Method, group raft.GroupID, change *raft.MembershipChange) bool {
	switch method {
	case wire.MethodStatus, wire.MethodStatusPage, wire.MethodMembers, wire.MethodPlanMembership, wire.MethodUpgradeStatus,
		wire.MethodBarrier, wire.MethodWaitCancel, wire.MethodSessionClose:
		return true
	case wire.MethodQuery, wire.MethodWait:
		return group == wire.CatalogGroup
	case wire.MethodChangeMembership:
		harmsAnother := func(c raft.Change) bool {
			takesAway := c.Kind == raft.ChangeRemove || c.Kind == raft.ChangeDemote || c.Kind == raft.ChangeAddress
			return takesAway && c.Member.ID != key
		}
		return !change.Cancel && !change.Forced && !slices.ContainsFunc(change.Changes, harmsAnother)
	}
	return false
}

// Revocations returns the server's list of revoked names, and the credentials that it applies to. Those may be nil.
func (a *access) Revocations() (*revocation.Keeper, revocation.Credentials) {
	if a.files == nil {
		return a.revoked, nil
	}
	return a.revoked, a.files.Revocations()
}
