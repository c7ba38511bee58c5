//go:build !oarlock_portable

package sockuser

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"

	"github.com/oarlock/oarlock/internal/system/forks"
)

// socket identifies one end of a connection.
type socket struct{ local, remote netip.AddrPort }

func socketAt(local, remote netip.AddrPort) socket {
	plain := func(a netip.AddrPort) netip.AddrPort {
		return netip.AddrPortFrom(a.Addr().Unmap().WithZone(""), a.Port())
	}
	return socket{plain(local), plain(remote)}
}

// A method returns the user who has a socket open, or ErrNoOwner.
type method func(socket) (uid int, err error)

// resolver uses the first of its methods that works on this system.
type resolver struct {
	methods []method

	mu      sync.Mutex
	decided bool
	chosen  method // nil if none works
}

var system = resolver{methods: []method{askNetlink, new(tableReader).owner}}

func peer(local, remote netip.AddrPort) (uid int, err error) {
	if uid, err = system.owner(socketAt(remote, local)); err != nil {
		return 0, err
	}
	if err := ownNamespace.refuseUnmapped(uid); err != nil {
		return 0, err
	}
	return uid, nil
}

func (r *resolver) owner(s socket) (uid int, err error) {
	chosen, err := r.choose(s.remote.Addr())
	if err != nil {
		return 0, err
	}
	return chosen(s)
}

// choose tries the methods once, on a connection of its own. If it judged by a caller's connection, the caller could make
// every method fail by closing it, and would then be admitted.
func (r *resolver) choose(loopback netip.Addr) (method, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := 0; !r.decided && i < len(r.methods); i++ {
		if err := try(r.methods[i], loopback); err == nil {
			r.chosen, r.decided = r.methods[i], true
		} else if isShortage(err) {
			return nil, err
		}
	}
	r.decided = true
	if r.chosen == nil {
		return nil, ErrUnsupported
	}
	return r.chosen, nil
}

// isShortage reports whether an error is temporary, and could be caused by another user.
func isShortage(err error) bool {
	shortages := []error{syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM, syscall.EADDRINUSE, syscall.EADDRNOTAVAIL, syscall.ETIMEDOUT}
	return slices.ContainsFunc(shortages, func(shortage error) bool { return errors.Is(err, shortage) })
}

// try returns an error unless a method finds this process's user behind a new connection.
func try(m method, loopback netip.Addr) error {
	listener, err := forks.Listen(netip.AddrPortFrom(loopback, 0).String())
	if err != nil {
		return err
	}
	defer listener.Close() //nolint:errcheck // It has accepted nothing.
	conn, err := forks.Dial(context.Background(), listener.Addr().String())
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // Nothing was sent.
	uid, err := m(endOf(conn))
	if err == nil && uid != os.Geteuid() {
		return ErrUnsupported
	}
	return err
}

func endOf(conn net.Conn) socket {
	return socketAt(conn.LocalAddr().(*net.TCPAddr).AddrPort(), conn.RemoteAddr().(*net.TCPAddr).AddrPort())
}
