package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/tcp"
)

// This file finds addresses that keep other machines away from a server. It only reports them (design/members.md#addresses).

const (
	addressCheckInterval = time.Second
	// addressChecksMin is the number of consecutive checks that must find a fault before it is reported. A running peer
	// connects within that time.
	addressChecksMin = 3
)

// watchedTransport is a transport that also supplies the notes of watchAddresses, the outcome of restores, and its TLS
// files to its server.
type watchedTransport struct {
	*tcp.Transport
	*access
	files *certs.Files // nil without TLS
	notes atomic.Pointer[[]string]
	// describeBackups is set before a client is served.
	describeBackups func() (reports []string, source string)
}

// AddressNotes returns the part of server.Status.Notes that concerns addresses.
func (t *watchedTransport) AddressNotes() []string {
	if notes := t.notes.Load(); notes != nil {
		return *notes
	}
	return nil
}

// addressWatch is the state of watchAddresses.
type addressWatch struct {
	*Server
	reachedBy     map[raft.ServerID]bool // the peers that have connected to this server since it started
	loopbackNames map[string]bool        // whether a peer's host name stands for a loopback address
}

// watchAddresses keeps the notes about addresses up to date until ctx ends, and logs each new one. It appends the
// constant notes.
func (s *Server) watchAddresses(ctx context.Context, constant []string) {
	w := addressWatch{Server: s, reachedBy: make(map[raft.ServerID]bool), loopbackNames: make(map[string]bool)}
	var streaks map[string]int
	for clock.Sleep(ctx, addressCheckInterval) {
		peers := s.transport.Status().Peers
		found := slices.Concat(w.movedNotes(), w.listNotes(), w.loopbackNotes(ctx, peers), w.refusalNotes(peers))
		before := streaks
		streaks = make(map[string]int)
		var notes []string
		for _, note := range found {
			streaks[note] = before[note] + 1
			if streaks[note] == addressChecksMin {
				s.logger.Warn("check the addresses", "note", note)
			}
			if streaks[note] >= addressChecksMin {
				notes = append(notes, note)
			}
		}
		if list := s.spec.List; list != nil && list.Notes != nil {
			notes = append(notes, list.Notes()...)
		}
		notes = slices.Concat(notes, w.bootstrapNotes(ctx), constant)
		s.transport.notes.Store(&notes)
	}
}

// bootstrapNotes reports that a cluster which has grown beyond its list of loopback addresses could begin again.
func (w *addressWatch) bootstrapNotes(ctx context.Context) []string {
	if !w.spec.beginsUnasked() {
		return nil
	}
	own, _ := hostOf(w.spec.Self.Address)
	elsewhere := func(m raft.Member) bool {
		host, _ := hostOf(m.Address)
		return m.ID != w.spec.Self.ID && host != own && w.isRemote(ctx, m.Address)
	}
	if status, _ := w.GroupStatus(raft.DefaultGroup); !status.Born || !slices.ContainsFunc(status.Membership.Members(), elsewhere) {
		return nil
	}
	return []string{"the server may begin a second, empty cluster if all listed servers start without their disks; set " +
		wire.NoBootstrapOption + " on every server"}
}

// movedNotes reports that the cluster has recorded another address for this server. That does no harm while the server
// can announce its address, but two servers that have both moved cannot find each other.
func (w *addressWatch) movedNotes() []string {
	self := w.spec.Self
	status, _ := w.GroupStatus(raft.DefaultGroup)
	recorded, ok := status.Membership.Find(self.ID, w.store)
	if !ok || status.Removed || self.Address == "" || recorded.Address == self.Address {
		return nil
	}
	if _, numeric := hostOf(recorded.Address); len(w.spec.Members) == 0 && !numeric.IsValid() {
		return nil // Without a configuration, the address may be the listener's, which is never a name.
	}
	return []string{fmt.Sprintf("the server's address is %s, but the cluster has recorded %s; before another server moves, run "+
		"`oarlock member address %s %d %s`, unless this is a copy of a running server",
		self.Address, recorded.Address, shell.Word(w.spec.fileName()), self.ID, shell.Word(self.Address))}
}

// loopbackNotes reports a listener on a loopback address in a cluster that has servers on other machines.
func (w *addressWatch) loopbackNotes(ctx context.Context, peers []transport.PeerStatus) []string {
	self := w.spec.Self
	isRemote := func(p transport.PeerStatus) bool { return w.isRemote(ctx, p.Address) }
	if !isLoopback(w.peerBound) {
		host, numeric := hostOf(cmp.Or(self.ClientListen, self.ClientAddress))
		deliberate := host == "localhost" || numeric.IsValid()
		if !isLoopback(w.clientBound) || deliberate || !slices.ContainsFunc(peers, isRemote) {
			return nil
		}
		return []string{fmt.Sprintf("the server listens for clients on the loopback address %s, which other machines cannot reach; "+
			"listen does not apply to client_address: correct %s in /etc/hosts, or use an IP address", w.clientBound, host)}
	}
	var reached, others []transport.PeerStatus
	for _, p := range peers {
		w.reachedBy[p.ID] = w.reachedBy[p.ID] || w.transport.VisitedBy(p.ID, p.Store)
		if w.reachedBy[p.ID] {
			reached = append(reached, p)
		} else {
			others = append(others, p)
		}
	}
	// If a remote peer has connected, a sidecar or a tunnel forwards to the listener.
	if !slices.ContainsFunc(others, isRemote) || slices.ContainsFunc(reached, isRemote) {
		return nil
	}
	_, port, _ := net.SplitHostPort(w.peerBound.String()) // A TCP address always has a port.
	advice := fmt.Sprintf("set listen to an address that they can reach, such as \"0.0.0.0:%s\"", port)
	if _, given := w.spec.Network.(*Listening); given || w.spec.lent != nil {
		advice = "make the program listen on an address that they can reach"
	}
	return []string{fmt.Sprintf("the server listens on the loopback address %s, and no server on another machine has connected; "+
		"unless a proxy forwards their connections, %s", w.peerBound, advice)}
}

// refusalNotes reports peers that run, but do not listen at their address. `oarlock status` cannot ask them either.
func (w *addressWatch) refusalNotes(peers []transport.PeerStatus) (notes []string) {
	for _, p := range peers {
		if errno.InText(p.Error, syscall.ECONNREFUSED) && w.transport.VisitedBy(p.ID, p.Store) {
			notes = append(notes, fmt.Sprintf("server %d runs, but refuses connections at %s; it may listen on a loopback address: "+
				"check its log, and its settings address and listen", p.ID, p.Address))
		}
	}
	return notes
}

// isRemote reports whether an address is known not to be a loopback address.
func (w *addressWatch) isRemote(ctx context.Context, address string) bool {
	host, numeric := hostOf(address)
	if numeric.IsValid() {
		return !numeric.IsLoopback()
	}
	dialer := w.spec.defaultDialer()
	if _, known := w.loopbackNames[host]; !known && host != "" && dialer != nil {
		// The transport reports a lookup that fails, and the next check repeats it.
		if found, err := dialer.Resolve(ctx, host); err == nil {
			w.loopbackNames[host] = slices.ContainsFunc(found, func(a net.IPAddr) bool { return a.IP.IsLoopback() })
		}
	}
	loopback, known := w.loopbackNames[host]
	return known && !loopback
}

// hostOf returns the host of an address, or "" if it has none. numeric is valid if the host is an IP address.
func hostOf(address string) (host string, numeric netip.Addr) {
	host, _, _ = net.SplitHostPort(address)
	numeric, _ = netip.ParseAddr(host)
	return host, numeric
}

func isLoopback(bound net.Addr) bool {
	address, ok := bound.(*net.TCPAddr)
	return ok && address.IP.IsLoopback()
}
