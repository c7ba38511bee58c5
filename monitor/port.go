package monitor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/netutil"

	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/forks"
	"github.com/oarlock/oarlock/server"
)

// Address converts a setting such as metrics.listen to a listen address. A port without a host binds to the loopback
// interface: both "7190" and ":7190" become 127.0.0.1:7190.
func Address(setting string) (string, error) {
	if !strings.Contains(setting, ":") {
		setting = ":" + setting
	}
	host, port, err := net.SplitHostPort(setting)
	if err != nil {
		return "", fmt.Errorf("%q is neither a port nor an address with a port, like \"0.0.0.0:7190\"", setting)
	}
	if n, err := net.LookupPort("tcp", port); err != nil || port == "" {
		return "", fmt.Errorf("%q is not a port; use a number from 0 to 65535", port)
	} else if host == "" {
		return fmt.Sprintf("127.0.0.1:%d", n), nil
	}
	return net.JoinHostPort(host, port), nil
}

const (
	// retryInterval is the time between two attempts to listen on a port that is in use.
	retryInterval = 5 * time.Second
	// connectionsMax limits a Port's concurrent connections, so that enough file descriptors remain for the log and the
	// cluster.
	connectionsMax = 32
	// problemName is the name under which a Port reports its problems to the server.
	problemName = "metrics.listen"
)

// Port serves a Handler on a dedicated address while the server is running. A failure of the Port never stops the
// server.
type Port struct {
	server     *server.Server
	httpServer *http.Server
	logger     *slog.Logger
	stop       context.CancelFunc
	running    sync.WaitGroup

	mu            sync.Mutex
	listenAddress net.Addr
}

// OpenPort serves h at address, which is interpreted by Address. OpenPort does not fail if the port is already in use.
// Instead, the server keeps running and reports the problem in its status and log, and the Port retries until it can
// listen. logger may be nil.
func OpenPort(s *server.Server, address string, h http.Handler, logger *slog.Logger) (*Port, error) {
	address, err := Address(address)
	if err != nil {
		return nil, fmt.Errorf("monitor: %w", err)
	}
	ctx, stop := context.WithCancel(context.Background())
	p := &Port{server: s, logger: cmp.Or(logger, slog.New(slog.DiscardHandler)), stop: stop}
	p.httpServer = &http.Server{
		Handler: h, ReadHeaderTimeout: 5 * time.Second, IdleTimeout: time.Minute, MaxHeaderBytes: 16 << 10,
		ConnState: (&connectionTable{open: make(map[net.Conn]connectionState)}).setState,
		ErrorLog:  slog.NewLogLogger(p.logger.Handler(), slog.LevelDebug),
	}
	listener := p.listen(address)
	p.running.Go(func() { p.serve(ctx, address, listener) })
	return p, nil
}

// serve serves until the Port is closed. It opens the port again if listener is nil or fails: package http gives up after
// some errors that concern only one connection, such as EPROTO.
func (p *Port) serve(ctx context.Context, address string, listener net.Listener) {
	for {
		if listener != nil {
			err := p.httpServer.Serve(listener)
			if errors.Is(err, http.ErrServerClosed) {
				return
			}
			p.server.SetProblem(problemName, fmt.Errorf("metrics are not served at %s: %w; the server will open the port again", address, err))
		}
		if !clock.Sleep(ctx, retryInterval) {
			return
		}
		listener = p.listen(address)
	}
}

// listen opens the port. On failure, it records a problem in the server's status and returns nil.
func (p *Port) listen(address string) net.Listener {
	listener, err := forks.Listen(address)
	if err != nil {
		p.server.SetProblem(problemName, fmt.Errorf("metrics are not served: %w; free the port, or change metrics.listen and restart the server", err))
		return nil
	}
	p.server.SetProblem(problemName, nil)
	internals.Of(p.server).SetPage(listener.Addr().String())
	p.mu.Lock()
	p.listenAddress = listener.Addr()
	p.mu.Unlock()
	p.logger.Info("metrics are served", "address", "http://"+listener.Addr().String())
	return netutil.LimitListener(listener, connectionsMax)
}

// Addr returns the address of the port, or nil while it is not open.
func (p *Port) Addr() net.Addr {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.listenAddress
}

// Close closes all connections and releases the port.
func (p *Port) Close() error {
	p.stop()
	err := p.httpServer.Close()
	p.running.Wait()
	return err
}
