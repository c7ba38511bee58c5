package config

import (
	"context"
	"log/slog"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// Server is a running server, with the log, the snapshots and the listeners that OpenServer opened for it.
type Server struct {
	*server.Server
	// Member is the server's entry in the configuration.
	Member Member

	opened *node.Server
}

// OpenServer starts the member with the given id: it opens the member's data directory and listeners, and replicates
// machine in the group raft.DefaultGroup. Call Close to stop the server.
//
// logger may be nil. Use Levels.Handler to honour OARLOCK_LOG. The server never blocks on the logger. If the logger is
// too slow or fails, the server drops lines and later logs how many it dropped.
//
// The error matches persistentlog.ErrNotFormatted if there is no store in the data directory. In that case, check that
// the disk is mounted before you call Format.
func (c *Config) OpenServer(id raft.ServerID, machine statemachine.StateMachine, logger *slog.Logger) (*Server, error) {
	return c.OpenServerWith(id, machine, logger, nil)
}

// OpenServerWith is like OpenServer, but calls tune to adjust the options before the server starts. Use it for options
// that the configuration file cannot set. The options Log, Snapshots and Transport are set after tune returns, so tune
// cannot change them.
func (c *Config) OpenServerWith(
	id raft.ServerID, machine statemachine.StateMachine, logger *slog.Logger, tune func(*server.Options),
) (*Server, error) {
	m, err := c.Member(id)
	if err != nil {
		return nil, err
	}
	if c.inPod() {
		return nil, c.invalid("pod", "needs a node, which joins the cluster by itself: start the server with oarlock.Open")
	}
	s, err := node.OpenServer(context.Background(), c.spec(m), node.Options{Machine: machine, Logger: logger, Tune: tune})
	if err != nil {
		return nil, err
	}
	return &Server{Server: s.Server, Member: m, opened: s}, nil
}

// Close stops the server and closes everything that OpenServer opened. A leader first transfers leadership. Close
// returns within timing.close_timeout. On a timeout, the error matches server.ErrStuck and identifies the stuck
// component, and you may call Close again.
func (s *Server) Close() error { return s.opened.Close() }

// CloseNow is like Close but does not transfer leadership.
func (s *Server) CloseNow() error { return s.opened.CloseNow() }

// OpenGroup is like server.Server.OpenGroup. If the group's log has lost entries or contradicts the leader's, it first writes
// the snapshot that `oarlock recover` needs of a state on disk.
func (s *Server) OpenGroup(g server.GroupOptions) error { return s.opened.OpenGroup(g) }

// Damaged returns a channel that is closed when the running server needs a repair: its store is damaged or has lost
// acknowledged data, and the other servers have a majority without it. To repair the store, close the server and open
// it again. The channel is nil if log.repair is off, or if the state machine has its own storage.
func (s *Server) Damaged() <-chan struct{} { return s.opened.Damaged() }

// CheckCertificates checks the server's TLS files immediately and reports problems through the logger and as events.
// Calling it is optional, because the server reads the files at each new connection. A program may call it on SIGHUP,
// to check renewed files. Without TLS it does nothing.
func (s *Server) CheckCertificates() { s.opened.CheckCertificates() }

// Group describes an additional Raft group, beyond the default group that OpenServer starts.
type Group struct {
	ID           raft.GroupID
	StateMachine statemachine.StateMachine
	// Founders are the group's initial voters. Each must appear in Config.Members, and each must use the same Founders
	// list. A server that is not in Founders waits until it is added to the group.
	Founders []raft.ServerID
	// New declares that the group has never existed. It matters only for a store created by FormatJoining or Restore.
	// Such a store might replace a lost disk, so by default its server waits to be added to the group, even if Founders
	// lists it. With New, the server takes part in the bootstrap instead. Never set New for a group that existed before
	// the store was created.
	New bool
}

// GroupOptions returns the options to pass to OpenGroup on member m's server. They contain the configured timing and
// limits. As a side effect, GroupOptions records the group in the data directory, so that Repair asks the group's
// leader too. With log.repair, it refuses a state machine that has its own storage.
func (c *Config) GroupOptions(m Member, g Group) (server.GroupOptions, error) {
	return node.GroupOptions(c.spec(m), node.Group(g))
}
