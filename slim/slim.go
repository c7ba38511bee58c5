// Package slim starts a server with few dependencies. It uses the segment-file log, file-based snapshots and TCP.
// Packages oarlock and config also depend on Pebble and a configuration file parser. A program that imports only slim
// links no parser, and of Pebble only the file system package.
//
//	node, err := slim.Run(ctx, slim.RunOptions{Cluster: cluster, ID: id, Options: slim.Options{
//		Dir: dir, Listener: listener, Server: server.Options{Group: server.GroupOptions{ID: raft.DefaultGroup, StateMachine: machine}},
//	}}, members...)
//
// Format and Open start a server without a list of members, and leave the bootstrap and joins to the program.
//
// The data directory has the same layout as the one that package config creates, so you can write a configuration file
// for it later.
package slim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// Options describe a server. Dir, Listener and Server.Group are required.
type Options struct {
	// Dir is a data directory created by Format. Only one running server may use it.
	Dir string
	// Listener accepts connections from other servers and from clients. The server owns it and closes it, even if Open
	// fails. Without Secret, or a TLS listener and Dial of your own, anyone who can connect can read and write all data.
	Listener net.Listener
	// Address is the address at which other servers reach this one. Default: the address of Listener. Set it if
	// Listener listens on all interfaces.
	Address string
	// Dial connects to another server. It defaults to TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Secret is the line from `oarlock secret`, the same on all servers. It adds TLS to Listener and Dial. Default:
	// $OARLOCK_SECRET or $OARLOCK_SECRET_FILE.
	Secret client.Secret `json:"-" msgpack:"-"`
	// Insecure lets a server with a secret also accept and open connections without TLS, while a cluster moves to the secret.
	Insecure bool `json:",omitempty" msgpack:",omitempty"`
	// Kinds names the state machines that this server can run as shards (see docs/build/shards.md).
	Kinds map[string]statemachine.Kind
	// Server holds all other options. Open fills in the fields Log, Snapshots and Transport.
	Server server.Options
}

// Format creates the data directory of a new server. Call it once. The error matches persistentlog.ErrFormatted if the
// directory already has a store.
//
// If a server of a running cluster has lost its disk, never start it again as an initial member. Format it with a new id,
// leave GroupOptions.Founders empty, and add it to the cluster.
func Format(dir string, cluster raft.ClusterID, id raft.ServerID) error {
	return node.FormatStore(Options{Dir: dir}.spec(cluster, id), raft.StoreID{})
}

func (o Options) spec(cluster raft.ClusterID, id raft.ServerID) *node.Spec {
	driver := node.SegmentsDriver(seglog.Options{CloseTimeout: o.Server.CloseTimeout})
	shared, err := secret.FromOption(o.Secret)
	return &node.Spec{
		Secret: shared, Insecure: o.Insecure, Refusal: cmp.Or(err, shared.RefuseToken()),
		Cluster: cluster, Self: node.Member{ID: id, Dir: datadir.Dir(workdir.Pin(o.Dir))}, Server: o.Server,
		Log:     node.LogSpec{Kind: node.LogSegments, Drivers: map[string]node.LogDriver{node.LogSegments: driver}},
		Invalid: func(_, format string, args ...any) error { return fmt.Errorf("slim: "+format, args...) },
	}
}

// Server is a running server.
type Server struct {
	*server.Server
	opened *node.Server
}

// Open starts a server from its data directory. The error matches persistentlog.ErrNotFormatted if the directory has no
// store. Call Close when the server is no longer needed.
func Open(o Options) (*Server, error) {
	if o.Listener == nil {
		return nil, errors.New("slim: Options.Listener is missing")
	}
	s, err := o.open()
	if err != nil {
		return nil, errors.Join(err, node.CloseListener(o.Listener))
	}
	return &Server{Server: s.Server, opened: s}, nil
}

func (o Options) open() (*node.Server, error) {
	// Read the cluster and server ids from the store, because there is no configuration file.
	store, err := datadir.Dir(o.Dir).Store()
	if err != nil {
		return nil, err
	}
	spec := o.spec(store.Cluster, store.Server)
	spec.Self.Address = node.Dialable(cmp.Or(o.Address, o.Listener.Addr().String()))
	spec.Network = &node.Listening{Listener: o.Listener, DialFunc: o.Dial}
	return node.OpenServer(context.Background(), spec, o.forNode(spec))
}

func (o Options) forNode(spec *node.Spec) node.Options {
	return node.Options{
		Machine: o.Server.Group.StateMachine, Kinds: o.Kinds, Logger: o.Server.Logger, Witness: o.Server.Witness,
		Tune: func(options *server.Options) {
			options.Logger, options.TraceLogger = o.Server.Logger, o.Server.TraceLogger
			if o.Server.AdmitGroup != nil {
				options.AdmitGroup = func(group raft.GroupID) error {
					if err := o.Server.AdmitGroup(group); err != nil {
						return err
					}
					return node.AdmitGroup(spec, group)
				}
			}
		},
	}
}

// Close stops the server and releases all resources within Options.Server.CloseTimeout. On a timeout, the error matches
// server.ErrStuck and identifies the stuck component, and you may call Close again.
func (s *Server) Close() error { return s.opened.Close() }

// CloseNow is like Close but does not transfer leadership.
func (s *Server) CloseNow() error { return s.opened.CloseNow() }
