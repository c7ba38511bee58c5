package tcp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Options configures a Transport. Local and Listener are required. Other fields left at zero use their defaults.
type Options struct {
	// Local describes this server. Its FrameBytesMax and BlockBytesMax default to 8 MiB and 4 MiB.
	Local transport.Local

	// Listener accepts connections from other servers and from clients. The Transport closes it. For TLS, wrap the
	// listener with tls.NewListener and also set Dial.
	Listener net.Listener
	// Dial connects to another server. ctx is cancelled after HandshakeTimeout or when the Transport closes.
	// Default: plain TCP, which tries the last known addresses of a host name while its lookups fail or are slow.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Clients is called on a new goroutine for each accepted connection that is not from a server. The function can
	// read the stream from its very first byte. It must close the connection; closing the Transport does not. A client
	// must send its first byte within HandshakeTimeout. If Clients is nil (the default), client connections are closed.
	Clients func(conn net.Conn)
	// AdmitServer, if not nil, is called with each accepted connection that begins a server's handshake. An error
	// refuses the connection. Use it to check the certificate if one TLS listener accepts both servers and clients.
	AdmitServer func(conn net.Conn) error
	// AdmitDialed, if not nil, is called with each dialed connection after the peer has answered the handshake, and before
	// any message is sent. An error closes the connection.
	AdmitDialed func(conn net.Conn, peer raft.ServerID) error

	// ControlBytesMax, EntriesBytesMax and ChunksBytesMax limit the size of the send queues for the three connections
	// to each peer. Messages that do not fit are dropped. Defaults: 8 MiB, 64 MiB and 1 MiB, respectively.
	ControlBytesMax int
	EntriesBytesMax int
	ChunksBytesMax  int

	// HandshakeTimeout is the time limit for connecting and, separately, for the handshake. Default: 5 s.
	HandshakeTimeout time.Duration
	// KeepaliveInterval is the interval between keepalive messages on an idle connection. Default: 1 s.
	KeepaliveInterval time.Duration
	// IdleTimeout is how long a connection may go without receiving data before it is closed. The time is extended
	// while large frames from the same server fill the link. Default: 5 s.
	IdleTimeout time.Duration
	// BackoffMin and BackoffMax bound the delay between connection attempts. The delay doubles after each failure and
	// includes random jitter. Defaults: 20 ms and 1 s.
	BackoffMin time.Duration
	BackoffMax time.Duration

	// PendingMax and PendingPerSourceMax limit the number of accepted connections that have not yet identified
	// themselves as a client or a server. Connections over the limit are closed immediately. Defaults: 1,024 in total,
	// and 256 per IP address.
	PendingMax          int
	PendingPerSourceMax int
	// PeerConnectionsMax is the maximum number of connections from other servers. Default: 4,096.
	PeerConnectionsMax int

	// VisitorsMax is the maximum number of visitors that the Transport replies to. A visitor is a connected server that
	// is not in the peer list. Default: 64.
	//
	// VisitorTimeout is how long an idle connection to a visitor stays open. Default: 30 s.
	VisitorsMax    int
	VisitorTimeout time.Duration

	// Logger receives rate-limited messages about opened, lost and refused connections. Default: nothing is logged.
	Logger *slog.Logger
}

// withDefaults returns o with a default for every setting that is zero, except Dial.
func (o Options) withDefaults() Options {
	setInt := func(p *int, v int) {
		if *p == 0 {
			*p = v
		}
	}
	setDuration := func(p *time.Duration, v time.Duration) {
		if *p == 0 {
			*p = v
		}
	}
	setInt(&o.Local.FrameBytesMax, 8<<20)
	setInt(&o.Local.BlockBytesMax, 4<<20)
	setInt(&o.ControlBytesMax, 8<<20)
	setInt(&o.EntriesBytesMax, 64<<20)
	setInt(&o.ChunksBytesMax, 1<<20)
	setInt(&o.PendingMax, 1024)
	setInt(&o.PendingPerSourceMax, 256)
	setInt(&o.PeerConnectionsMax, 4096)
	setInt(&o.VisitorsMax, 64)
	setDuration(&o.VisitorTimeout, 30*time.Second)
	setDuration(&o.HandshakeTimeout, 5*time.Second)
	setDuration(&o.KeepaliveInterval, time.Second)
	setDuration(&o.IdleTimeout, 5*time.Second)
	setDuration(&o.BackoffMin, 20*time.Millisecond)
	setDuration(&o.BackoffMax, time.Second)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	return o
}

// Validate returns an error that describes the first invalid setting or pair of conflicting settings.
func (o Options) Validate() error {
	o = o.withDefaults()
	if o.Listener == nil {
		return errors.New("tcp: Listener is not set")
	}
	if o.Local.Server == 0 || o.Local.Cluster.IsZero() || o.Local.Store.IsZero() {
		return fmt.Errorf("tcp: Local needs a server id, a cluster id and a store id, but has %d, %s and %s",
			o.Local.Server, o.Local.Cluster, o.Local.Store)
	}
	for _, p := range []struct {
		name  string
		value int64
	}{
		{"FrameBytesMax", int64(o.Local.FrameBytesMax)},
		{"BlockBytesMax", int64(o.Local.BlockBytesMax)},
		{"ControlBytesMax", int64(o.ControlBytesMax)},
		{"EntriesBytesMax", int64(o.EntriesBytesMax)},
		{"ChunksBytesMax", int64(o.ChunksBytesMax)},
		{"HandshakeTimeout", int64(o.HandshakeTimeout)},
		{"KeepaliveInterval", int64(o.KeepaliveInterval)},
		{"BackoffMin", int64(o.BackoffMin)},
		{"PendingMax", int64(o.PendingMax)},
		{"PendingPerSourceMax", int64(o.PendingPerSourceMax)},
		{"PeerConnectionsMax", int64(o.PeerConnectionsMax)},
		{"VisitorsMax", int64(o.VisitorsMax)},
		{"VisitorTimeout", int64(o.VisitorTimeout)},
	} {
		if p.value < 0 {
			return fmt.Errorf("tcp: %s is negative: %d", p.name, p.value)
		}
	}
	switch {
	case len(o.Local.Address) > min(transport.AddressBytesMax, wire.AddressBytesMax):
		return fmt.Errorf("tcp: Local.Address has %d bytes, but the maximum is %d", len(o.Local.Address), transport.AddressBytesMax)
	case len(o.Local.ClientAddress) > min(transport.AddressBytesMax, wire.AddressBytesMax):
		return fmt.Errorf("tcp: Local.ClientAddress has %d bytes, but the maximum is %d", len(o.Local.ClientAddress), transport.AddressBytesMax)
	case o.Local.FrameBytesMax > 1<<30:
		return fmt.Errorf("tcp: FrameBytesMax %d must not exceed 1 GiB", o.Local.FrameBytesMax)
	case o.Local.BlockBytesMax > o.Local.FrameBytesMax-wire.FrameOverheadMax:
		return fmt.Errorf("tcp: BlockBytesMax %d and %d bytes of overhead do not fit into FrameBytesMax %d",
			o.Local.BlockBytesMax, wire.FrameOverheadMax, o.Local.FrameBytesMax)
	case o.EntriesBytesMax < o.Local.FrameBytesMax:
		return fmt.Errorf("tcp: EntriesBytesMax %d must be at least FrameBytesMax %d", o.EntriesBytesMax, o.Local.FrameBytesMax)
	case o.IdleTimeout < 2*o.KeepaliveInterval:
		return fmt.Errorf("tcp: IdleTimeout %s must be at least twice KeepaliveInterval %s", o.IdleTimeout, o.KeepaliveInterval)
	case o.BackoffMax < o.BackoffMin:
		return fmt.Errorf("tcp: BackoffMax %s must be at least BackoffMin %s", o.BackoffMax, o.BackoffMin)
	}
	return nil
}

// identity returns this server's identity for handshakes.
func (o Options) identity() wire.PeerIdentity {
	return wire.PeerIdentity{
		Cluster: o.Local.Cluster, Server: o.Local.Server, Store: o.Local.Store, Run: o.Local.Run,
		FrameBytesMax: o.Local.FrameBytesMax, BlockBytesMax: o.Local.BlockBytesMax, Release: wire.Release,
	}
}
