//go:build linux

package virtual

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"
	_ "unsafe" // for go:linkname
)

//go:linkname hookLookup net.virtualLookup
var hookLookup func(ctx context.Context, host string) ([]net.IPAddr, error)

// HostName returns the name that resolves to the machine's current address.
func (m *Machine) HostName() string { return m.Name + ".test" }

// Renumber gives the machine a new address. No process may be running on it.
func (m *Machine) Renumber() (err error) {
	m.IP, err = m.system.newIP()
	return err
}

// FailLookups makes the machine's lookups of other machines fail, until end is called.
func (m *Machine) FailLookups() (end func()) {
	m.lookupFaults++
	return func() { m.lookupFaults-- }
}

// lookup resolves a host name. A machine knows its own name without a name server.
func (s *System) lookup(ctx context.Context, host string) ([]net.IPAddr, error) {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []net.IPAddr{{IP: ip.AsSlice()}}, nil
	}
	own := Current().Machine
	if host == own.HostName() {
		return []net.IPAddr{{IP: own.IP}}, nil
	}
	select {
	case <-ctx.Done():
		return nil, &net.DNSError{UnwrapErr: ctx.Err(), Err: ctx.Err().Error(), Name: host, IsTimeout: true}
	case <-time.After(own.LookupTime):
	}
	i := slices.IndexFunc(s.machines, func(m *Machine) bool { return m.HostName() == host })
	switch {
	case own.lookupFaults > 0:
		return nil, &net.DNSError{Err: "server misbehaving", Name: host, IsTemporary: true}
	case i < 0:
		return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	return []net.IPAddr{{IP: s.machines[i].IP}}, nil
}

// resolve looks an address up. 127.0.0.1 and 0.0.0.0 mean the process's own machine.
func (s *System) resolve(ctx context.Context, address string) (*net.TCPAddr, error) {
	host, digits, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	port, err := strconv.Atoi(digits)
	if err != nil {
		return nil, err
	}
	found, err := s.lookup(ctx, host)
	if err != nil {
		return nil, err
	}
	ip := found[0].IP
	if ip.IsUnspecified() || ip.Equal(net.IPv4(127, 0, 0, 1)) {
		ip = Current().Machine.IP
	}
	return &net.TCPAddr{IP: ip, Port: port}, nil
}
