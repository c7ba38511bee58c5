// Package slim starts a server with few dependencies. It uses the segment-file log, file-based snapshots and TCP.
// Packages oarlock and config also depend on Pebble and a configuration file parser. A program that imports only slim
// links no parser, and of Pebble only the file system package.
//
//	err := slim.Format(dir, cluster, 1) // once, on each new server
//	server, err := slim.Open(slim.Options{Dir: dir, Listener: listener, Server: server.Options{
//		Group: server.GroupOptions{ID: raft.DefaultGroup, StateMachine: machine, Founders: members},
//	}})
//
// The data directory has the same layout as the one that package config creates, so you can write a configuration file
// for it later.
package slim

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/tcp"
)

// Options describe a server. Dir, Listener and Server.Group are required.
type Options struct {
	// Dir is a data directory created by Format. Only one running server may use it.
	Dir string
	// Listener accepts connections from other servers and from clients. The server owns it and closes it, even if Open
	// fails. For TLS, wrap it with tls.NewListener and set Dial. Without TLS, anyone who can connect can read and write
	// all data.
	Listener net.Listener
	// Address is the address at which other servers reach this one. Default: the address of Listener. Set it if
	// Listener listens on all interfaces.
	Address string
	// Dial connects to another server. It defaults to TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Server holds all other options. Open fills in the fields Log, Snapshots and Transport.
	Server server.Options
}

// Format creates the data directory of a new server. Call it once. The error matches persistentlog.ErrFormatted if the
// directory already has a store.
//
// If a server of a running cluster has lost its disk, never start it again as an initial member. Format it with a new id,
// leave GroupOptions.Founders empty, and add it to the cluster.
func Format(dir string, cluster raft.ClusterID, id raft.ServerID) error {
	return seglog.Format(logDir(dir), persistentlog.Identity{Cluster: cluster, Server: id}, seglog.Options{})
}

func logDir(dir string) string { return filepath.Join(dir, "log") }

// Server is a running server.
type Server struct {
	*server.Server
	files *persistentlog.Files
	ready chan struct{} // closed when Server is set, or never will be

	release    sync.Once
	releaseErr error
}

// Open starts a server from its data directory. The error matches persistentlog.ErrNotFormatted if the directory has no
// store. Call Close when the server is no longer needed.
func Open(o Options) (_ *Server, err error) {
	if o.Listener == nil {
		return nil, errors.New("slim: Options.Listener is missing")
	}
	logger := o.Server.Logger
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	s := &Server{ready: make(chan struct{})}
	closers := []func() error{o.Listener.Close}
	defer func() {
		close(s.ready)
		for i := len(closers) - 1; err != nil && i >= 0; i-- {
			if closed := closers[i](); !errors.Is(closed, net.ErrClosed) {
				err = errors.Join(err, closed)
			}
		}
	}()
	log, err := seglog.Open(logDir(o.Dir), seglog.Options{Logger: logger, CloseTimeout: o.Server.CloseTimeout})
	if err != nil {
		return nil, err
	}
	closers = append(closers, log.Close)
	if s.files, err = persistentlog.OpenFiles(filepath.Join(o.Dir, "snapshots"), persistentlog.FilesOptions{Logger: logger}); err != nil {
		return nil, err
	}
	closers = append(closers, s.files.Close)
	network, err := o.transport(s, log, logger)
	if err != nil {
		return nil, err
	}
	closers = append(closers, network.Close)
	o.Server.Log, o.Server.Snapshots, o.Server.Transport = log, s.files, network
	s.Server, err = server.Open(o.Server)
	if err != nil {
		return nil, err
	}
	return s, nil
}

// transport makes the network between the servers, on which clients may come in as well.
func (o Options) transport(s *Server, log *seglog.Log, logger *slog.Logger) (*tcp.Transport, error) {
	who, err := log.Identity()
	if err != nil {
		return nil, err
	}
	var run [8]byte
	if _, err := rand.Read(run[:]); err != nil {
		return nil, fmt.Errorf("slim: cannot generate a random run id: %w", err)
	}
	return tcp.New(tcp.Options{
		Local: transport.Local{
			Cluster: who.Cluster, Server: who.Server, Store: who.Store, Run: raft.RunID(binary.BigEndian.Uint64(run[:])),
			Address: o.address(), FrameBytesMax: o.Server.FrameBytesMax, BlockBytesMax: o.Server.BlockBytesMax,
		},
		Listener: o.Listener, Dial: o.Dial, Clients: s.serveClient, Logger: logger,
		EntriesBytesMax: max(64<<20, o.Server.FrameBytesMax),
	})
}

func (o Options) address() string {
	if address := cmp.Or(o.Address, o.Listener.Addr().String()); tcp.CheckAddress(address) == nil {
		return address
	}
	return ""
}

// serveClient takes over a client's connection, once there is a server to serve it.
func (s *Server) serveClient(conn net.Conn) {
	<-s.ready
	if s.Server != nil {
		s.ServeConn(conn)
		return
	}
	_ = conn.Close() // the server did not open, and Open says why
}

// Close stops the server and releases all resources within Options.Server.CloseTimeout. On a timeout, the error matches
// server.ErrStuck and identifies the stuck component, and you may call Close again.
func (s *Server) Close() error {
	err := s.Server.Close()
	if errors.Is(err, server.ErrStuck) {
		return err
	}
	s.release.Do(func() { s.releaseErr = s.files.Close() })
	return errors.Join(err, s.releaseErr)
}
