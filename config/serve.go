package config

import (
	"errors"
	"log/slog"
	"net"
	"time"

	"github.com/oarlock/oarlock/internal/descriptors"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/pebblelog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/tcp"
)

// ServerOptions returns the configured options for member m's server. It leaves the fields Log, Snapshots and Transport
// and the loggers unset. Use ServerOptions if you supply these components yourself, for example in tests. Otherwise use
// OpenServer.
func (c *Config) ServerOptions(m Member, machine statemachine.StateMachine) server.Options {
	z := c.Sizes
	addresses := make(map[raft.ServerID]string, len(c.Members))
	for _, other := range c.Members {
		addresses[other.ID] = other.Address
	}
	return server.Options{
		Addresses: addresses, Clients: server.ClientOptions{FilesReserved: c.Log.OpenFilesMax + 256, Authorizer: c.authorizer()},
		Group: server.GroupOptions{
			ID: raft.DefaultGroup, StateMachine: machine, Founders: c.Founders(m), Limits: c.Limits,
			ElectionTimeoutMin: c.Timing.ElectionTimeoutMin, ElectionTimeoutMax: c.Timing.ElectionTimeoutMax,
			HeartbeatInterval: c.Timing.HeartbeatInterval, Priority: m.Priority, ClockDriftPPM: c.Timing.ClockDriftPPM,
			JoinTimeout: c.Timing.JoinTimeout, SnapshotReplayTime: c.Snapshots.ReplayTime,
			SnapshotLogBytes: c.Snapshots.LogBytes, SnapshotKeepBytes: c.Snapshots.KeepBytes,
		},
		CommandBytesMax: z.CommandBytesMax, BlockBytesMax: z.BlockBytesMax, FrameBytesMax: z.FrameBytesMax,
		InflightBytesMax: z.InflightBytesMax, InflightMessagesMax: z.InflightMessagesMax, TailBytesMax: z.TailBytesMax,
		InboxBytesMax: z.InboxBytesMax, InboxServerBytesMax: z.InboxServerBytesMax,
		UncommittedBytesMax: z.UncommittedBytesMax, UncommittedServerBytesMax: z.UncommittedServerBytesMax,
		UnappliedBytesMax: z.UnappliedBytesMax, UnappliedServerBytesMax: z.UnappliedServerBytesMax,
		CloseTimeout: c.Timing.CloseTimeout,
	}
}

func (c *Config) pebbleOptions(logger *slog.Logger) pebblelog.Options {
	return pebblelog.Options{
		MemtableBytes: c.Log.MemtableBytes, CacheBytes: c.Log.CacheBytes, OpenFilesMax: openFiles(c.Log.OpenFilesMax),
		CloseTimeout: c.Timing.CloseTimeout, Logger: logger,
	}
}

// openFiles is how many files a log holds open if the configuration says want: less where the process may have few,
// because half of those are for clients, and half of the rest is for snapshots, other servers and what is being
// written.
func openFiles(want int) int {
	const least = 16 // Pebble needs them
	if reserved := descriptors.Reserve(2 * want); reserved > 0 && want > least {
		return max(least, min(want, reserved/2))
	}
	return want
}

func (c *Config) segmentOptions(logger *slog.Logger) seglog.Options {
	return seglog.Options{SegmentBytes: c.Log.SegmentBytes, CloseTimeout: c.Timing.CloseTimeout, Logger: logger}
}

// tcpOptions are a member's, without listener and dialler.
func (c *Config) tcpOptions(who persistentlog.Identity, logger *slog.Logger) tcp.Options {
	return tcp.Options{
		Local: transport.Local{
			Cluster: who.Cluster, Server: who.Server, Store: who.Store,
			FrameBytesMax: c.Sizes.FrameBytesMax, BlockBytesMax: c.Sizes.BlockBytesMax,
		},
		EntriesBytesMax: max(64<<20, c.Sizes.FrameBytesMax),
		Logger:          logger,
	}
}

// peersOf returns the other members as the file has them.
func (c *Config) peersOf(m Member) []raft.Member {
	var peers []raft.Member
	for _, other := range c.Members {
		if other.ID != m.ID {
			peers = append(peers, raft.Member{ID: other.ID, Address: other.Address})
		}
	}
	return sortedByID(peers)
}

// addressBook is a transport that knows the file's members beside those that the server names. A server that joins has
// to answer its leader before it holds the entry that says who the members are.
type addressBook struct {
	transport.Transport
	known []raft.Member
}

// Start implements transport.Transport.
func (a *addressBook) Start(handler transport.Handler) error {
	if err := a.Transport.Start(handler); err != nil {
		return err
	}
	a.SetPeers(nil)
	return nil
}

// SetPeers implements transport.Transport. A member's address in the group's membership takes precedence over the one
// in the file.
func (a *addressBook) SetPeers(peers []raft.Member) {
	merged := append([]raft.Member(nil), peers...)
	for _, k := range a.known {
		if !containsMember(peers, k.ID) {
			merged = append(merged, k)
		}
	}
	a.Transport.SetPeers(sortedByID(merged))
}

// ClientAddress implements transport.ClientAddresser.
func (a *addressBook) ClientAddress(server raft.ServerID) string {
	if c, ok := a.Transport.(transport.ClientAddresser); ok {
		return c.ClientAddress(server)
	}
	return ""
}

// VisitedBy implements transport.VisitTeller.
func (a *addressBook) VisitedBy(server raft.ServerID, store raft.StoreID) bool {
	t, ok := a.Transport.(transport.VisitTeller)
	return ok && t.VisitedBy(server, store)
}

// CheckAddress implements transport.AddressChecker: with TLS, too, addresses are what the file takes.
func (*addressBook) CheckAddress(address string) error { return CheckAddress(address) }

// dialable returns an address if others can dial it, and nothing for a listener on every interface.
func dialable(address string) string {
	if CheckAddress(address) != nil {
		return ""
	}
	return address
}

func containsMember(members []raft.Member, id raft.ServerID) bool {
	for _, m := range members {
		if m.ID == id {
			return true
		}
	}
	return false
}

// serveClient takes over a client's connection, once there is a server to serve it.
func (s *Server) serveClient(conn net.Conn) {
	<-s.ready
	if s.Server == nil {
		if err := conn.Close(); err != nil {
			s.logger.Debug("cannot close a client connection", "error", err)
		}
		return
	}
	s.ServeConn(conn)
}

// acceptClients serves the clients' own listener until the server is closed.
func (s *Server) acceptClients() {
	if err := s.Serve(s.clients); !errors.Is(err, server.ErrClosed) {
		s.logger.Error("cannot accept clients any more", "address", s.Member.ClientAddress, "error", err)
	}
}

// Close stops the server and closes everything that OpenServer opened. A leader first transfers leadership. Close
// returns within timing.close_timeout. On a timeout, the error matches server.ErrStuck and identifies the stuck
// component, and you may call Close again.
func (s *Server) Close() error {
	s.closeMu.Lock()
	defer s.closeMu.Unlock()
	if s.closed {
		return s.closeErr
	}
	if err := s.scrubber.end(); err != nil {
		return err
	}
	err := s.Server.Close()
	if errors.Is(err, server.ErrStuck) {
		return err
	}
	s.accepting.Wait()
	if s.watched != nil {
		select {
		case <-s.watched:
		case <-time.After(time.Second): // the file system of the TLS files hangs, and nothing depends on them any more
		}
	}
	s.closed, s.closeErr = true, errors.Join(err, release(s.own))
	return s.closeErr
}

// watchCertificates tells what is wrong with the server's certificates, now and while it runs.
func (s *Server) watchCertificates() {
	if s.certificates == nil {
		return
	}
	s.certificates.tell, s.certificates.ends = s.SetTrouble, s.SetExpiry
	s.watched = make(chan struct{})
	go s.certificates.run(s.Done(), s.watched)
}

// LookAtCertificates checks the server's TLS files immediately and reports problems through the logger and as events.
// Calling it is optional, because the server reads the files at each new connection. A program may call it on SIGHUP,
// to check renewed files. Without TLS it does nothing.
func (s *Server) LookAtCertificates() {
	if s.certificates != nil {
		s.certificates.look()
	}
}
