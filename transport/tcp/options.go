package tcp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/transport"
)

// Options are the settings of a Transport. Set Local and Listener. Other zero fields take their defaults.
type Options struct {
	// Local describes this server. Its FrameBytesMax and BlockBytesMax default to 8 MiB and 4 MiB.
	Local transport.Local

	// Listener accepts connections of other servers and of clients. The Transport closes it. For TLS, wrap it with
	// tls.NewListener, and set Dial.
	Listener net.Listener
	// Dial connects to the address of another server. Default: TCP. ctx ends after HandshakeTimeout, or when the
	// Transport closes.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Clients is called on a new goroutine with each connection that is not from a server. The function reads the
	// connection from its first byte, and must close it, even after the Transport was closed. A client must send its
	// first byte within HandshakeTimeout. Default: nil, which closes these connections.
	Clients func(conn net.Conn)

	// ControlBytesMax, EntriesBytesMax and ChunksBytesMax limit the bytes that wait for sending on the three
	// connections to each peer. Default: 8 MiB, 64 MiB and 1 MiB. Further messages are dropped.
	ControlBytesMax int
	EntriesBytesMax int
	ChunksBytesMax  int

	// HandshakeTimeout is the time limit for connecting, and then for the handshake. Default: 5 s each.
	HandshakeTimeout time.Duration
	// KeepaliveInterval is how often a message is sent on a connection that is idle. Default: 1 s.
	KeepaliveInterval time.Duration
	// IdleTimeout is how long a connection may receive nothing before it is closed. Default: 5 s.
	IdleTimeout time.Duration
	// BackoffMin and BackoffMax limit the pause between two attempts to connect. Default: 20 ms and 1 s. The pause
	// doubles after each failure, and has a random part.
	BackoffMin time.Duration
	BackoffMax time.Duration

	// PendingMax and PendingPerSourceMax limit the accepted connections that have not sent anything yet. Default: 1,024
	// in all, and 256 from one IP address. Further ones are closed at once.
	PendingMax          int
	PendingPerSourceMax int
	// PeerConnectionsMax is the maximum number of connections from other servers. Default: 4,096.
	PeerConnectionsMax int

	// VisitorsMax is the maximum number of non-peer servers that the Transport answers. Default: 64.
	// VisitorTimeout is how long idle connections to them stay open. Default: 30 s.
	VisitorsMax    int
	VisitorTimeout time.Duration

	// Logger receives lines about opened, lost and refused connections, at a limited rate. Default: nil, which logs
	// nothing.
	Logger *slog.Logger
}

// withDefaults returns o with every zero setting replaced.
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
	if o.Dial == nil {
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			var d net.Dialer
			return d.DialContext(ctx, "tcp", address)
		}
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	return o
}

// Validate returns an error that names the first invalid setting, or two that contradict each other.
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
		return fmt.Errorf("tcp: FrameBytesMax %d is above 1 GiB", o.Local.FrameBytesMax)
	case o.Local.BlockBytesMax > o.Local.FrameBytesMax-wire.FrameOverheadMax:
		return fmt.Errorf("tcp: BlockBytesMax %d and %d bytes of overhead do not fit into FrameBytesMax %d",
			o.Local.BlockBytesMax, wire.FrameOverheadMax, o.Local.FrameBytesMax)
	case o.EntriesBytesMax < o.Local.FrameBytesMax:
		return fmt.Errorf("tcp: EntriesBytesMax %d is below FrameBytesMax %d", o.EntriesBytesMax, o.Local.FrameBytesMax)
	case o.IdleTimeout < 2*o.KeepaliveInterval:
		return fmt.Errorf("tcp: IdleTimeout %s is below twice KeepaliveInterval %s", o.IdleTimeout, o.KeepaliveInterval)
	case o.BackoffMax < o.BackoffMin:
		return fmt.Errorf("tcp: BackoffMax %s is below BackoffMin %s", o.BackoffMax, o.BackoffMin)
	}
	return nil
}

// identity is what the handshake says of this server.
func (o Options) identity() wire.PeerIdentity {
	return wire.PeerIdentity{
		Cluster: o.Local.Cluster, Server: o.Local.Server, Store: o.Local.Store, Run: o.Local.Run,
		FrameBytesMax: o.Local.FrameBytesMax, BlockBytesMax: o.Local.BlockBytesMax,
	}
}
