package config

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"github.com/oarlock/oarlock/persistentlog/dblog"
)

// logDatabase is the kind of a store that was formatted after UseDatabase. It is not a value of log.kind.
const logDatabase = "database"

// UseDatabase makes the server store its log in the application's database, instead of using the implementation that
// log.kind selects. Call UseDatabase before you format, restore or open a server. Snapshots stay in the data directory.
func (c *Config) UseDatabase(open dblog.Opener) { c.database = open }

// checkDatabase refuses a store that is in a database while the configuration has none, and the reverse.
func (c *Config) checkDatabase(data string, found identity) error {
	switch {
	case c.database == nil && found.kind == logDatabase:
		return fmt.Errorf("config: the log of %s is in the application's database, and only the application can "+
			"open it (UseDatabase in Go, oar_config_use_database in C)", data)
	case c.database != nil && found.kind != logDatabase && found.kind != "":
		return fmt.Errorf("config: %s holds a store of the kind %q, but the application keeps the log in its "+
			"database: let the application format a new store in a different directory", data, found.kind)
	}
	return nil
}

// Network is a replacement for TCP. Its methods receive the host:port addresses from the configuration and may be
// called from any goroutine. If TLS is configured, it is layered on top of the Network's connections.
type Network interface {
	Listen(address string) (net.Listener, error)
	// Dial must return when ctx is done.
	Dial(ctx context.Context, address string) (net.Conn, error)
}

// UseNetwork makes servers and clients connect through n. The monitoring page still uses TCP.
func (c *Config) UseNetwork(n Network) { c.ownNetwork = n }

// ClientDial is like the package-level ClientDial, but uses the Network set by UseNetwork, if any.
func (c *Config) ClientDial(t TLS) (func(ctx context.Context, address string) (net.Conn, error), error) {
	files, err := openClientTLS(t)
	if err != nil {
		return nil, err
	}
	return c.dialWith(files), nil
}

// dialWith returns nil for TCP without TLS.
func (c *Config) dialWith(files *tlsFiles) func(ctx context.Context, address string) (net.Conn, error) {
	switch {
	case files != nil:
		return func(ctx context.Context, address string) (net.Conn, error) {
			return files.call(ctx, c.network(), address)
		}
	case c.ownNetwork != nil:
		return c.ownNetwork.Dial
	}
	return nil
}

func (c *Config) network() Network {
	if c.ownNetwork != nil {
		return c.ownNetwork
	}
	return tcpNetwork{}
}

type tcpNetwork struct{}

func (tcpNetwork) Listen(address string) (net.Listener, error) { return net.Listen("tcp", address) }

func (tcpNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// dialTLS connects and completes the handshake. The certificate must be for the host of the address.
func dialTLS(ctx context.Context, n Network, address string, settings *tls.Config) (_ net.Conn, err error) {
	settings = settings.Clone()
	if settings.ServerName, _, err = net.SplitHostPort(address); err != nil {
		return nil, err
	}
	plain, err := n.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(plain, settings)
	if err := conn.HandshakeContext(ctx); err != nil {
		if closed := plain.Close(); !errors.Is(closed, net.ErrClosed) {
			err = errors.Join(err, closed)
		}
		return nil, err
	}
	return conn, nil
}
