package oarlock

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Options configures a node. ID and Dir are always required, and Machine unless Witness is set. Run also requires
// Cluster. Create and Join require Cluster and Address. Start reads those two from the data directory.
type Options struct {
	Cluster string       // unique cluster name (or the id from a cluster file), the same on all servers
	ID      ServerID     // this server's id; never reuse it for a different server
	Dir     string       // data directory; never share it between processes or start a server from a copy
	Address string       // host:port where the other servers reach this one
	Machine StateMachine // each node needs a new instance

	Listen        string       // address to listen on, if different from Address
	ClientAddress string       // host:port where clients connect instead of Address; TLS needs it, except with Run or Listener
	TLS           TLS          // certificates, for those who have an authority; otherwise see Secret
	Insecure      bool         // accept connections from other machines without TLS, even beside a secret
	Logger        *slog.Logger // slog.Default() if nil; slog.New(slog.DiscardHandler) silences it

	// Secret is the line from `oarlock secret`, the same on all servers. It gives TLS, and admits only callers that have it or
	// one of its tokens. Default: the setting cluster.secret_file, or else $OARLOCK_SECRET or $OARLOCK_SECRET_FILE. It is never
	// saved, so every start needs it. See docs/operate/secrets.md.
	Secret Secret `json:"-" msgpack:"-"`

	// Name and Tags describe this server to all members and clients; see Status.Profiles. Their total size is limited to
	// 1,024 bytes. If Name is empty or Tags is nil, the value from the cluster file or from the previous start applies.
	Name string            `json:",omitempty" msgpack:",omitempty"`
	Tags map[string]string `json:",omitempty" msgpack:",omitempty"`

	// Listener replaces the node's own listener on Address; use package sharedport to get a listener that shares the
	// application's port. The node never closes it, so you can reuse it for the next start. Until you close it, connections
	// that arrive while no node uses it are closed. Dial replaces TCP for all of the node's connections to other servers,
	// and must return when ctx is done. The node adds TLS to both Listener and Dial, if configured.
	Listener net.Listener                                                `json:"-" msgpack:"-"`
	Dial     func(ctx context.Context, address string) (net.Conn, error) `json:"-" msgpack:"-"`

	// ReplaceDisk lets Run and Join create a new store even though the cluster already has a member with this id and a
	// different store. Set it only if the old disk is lost, not if it is merely unmounted: the old store must never be
	// used again.
	ReplaceDisk bool

	// NoBootstrap forbids Run to begin a new cluster, even from InitialBackup or after `oarlock bootstrap`. Only a list of loopback
	// addresses needs it: such servers otherwise begin again by themselves if all their disks are missing.
	NoBootstrap bool `json:",omitempty" msgpack:",omitempty"`

	// InitialBackup is a backup file, or the directory of an archive, from which Run begins a new cluster. Set it on all
	// servers, with a new Cluster name; only the server with the lowest id reads it. It is ignored once the cluster exists.
	InitialBackup string `json:",omitempty" msgpack:",omitempty"`

	// Witness makes this server vote and store the log, but execute nothing: Machine and Kinds are ignored. Its Query fails,
	// and it never does the work of WhileLeader; the other calls work. A start without this option makes the server a full
	// member. The cluster must have only one group. See docs/operate/members.md#two-sites.
	Witness bool `json:",omitempty" msgpack:",omitempty"`

	// Kinds names the state machines that this server can run as shards. See Node.CreateShards.
	Kinds map[string]Kind `json:"-" msgpack:"-"`

	// OpenGroups opens additional groups at every start, so that Join can add the server to them; see docs/build/shards.md. Call
	// open once for each group. The initial argument lists the group's initial members. That list is ignored on a server
	// that was added with Join or already has the group, so it may name servers that have left. Run calls OpenGroups once
	// the cluster exists, which may be after Run has returned. A start that fails for a damaged log calls it too, and
	// open then only saves a state on disk for `oarlock recover`.
	OpenGroups func(open func(group uint64, machine StateMachine, initial ...ServerID) error) error `json:"-" msgpack:"-"`

	// DefaultGroupOnly limits the calls that manage the cluster to the default group. Otherwise they cover all groups,
	// or fail with ErrSeveralGroups.
	DefaultGroupOnly bool

	// Settings holds values for other keys of the cluster file, such as "timing.heartbeat_interval": "60ms". See
	// package config.
	Settings map[string]string

	// SettingsFile is the path of the operator's file, which Run reads and never writes. Its keys win over these options, so
	// that TLS, a new disk or a restore need no change of the program. Once a server has started with a file, it refuses to
	// start without one. Only Run accepts it. See docs/operate/running.md.
	SettingsFile string `json:",omitempty" msgpack:",omitempty"`

	file *config.Config // the configuration that Load has read
}

// Secret is the line from `oarlock secret`. Printing or logging it shows no text.
type Secret = client.Secret

// TLS holds the paths of three PEM files: the node's certificate, its key, and the CA certificates used to verify all
// servers and clients. docs/operate/secrets.md lists the names that a certificate must contain.
type TLS struct{ Certificate, Key, Authorities string }

// Load reads a cluster file and returns the options of one of its servers. Set Machine before you pass the options to
// Start. You may also change other fields.
func Load(file string, id ServerID) (Options, error) {
	c, err := config.Load(file)
	if err != nil {
		return Options{}, err
	}
	o, err := launch.FromConfig(c, id)
	return Options{
		Cluster: o.Cluster, ID: o.ID, Dir: o.Dir, Address: o.Address, Listen: o.Listen, ClientAddress: o.ClientAddress,
		TLS: TLS(o.TLS), Insecure: o.Insecure, file: o.Base,
	}, err
}

func (o Options) forLaunch() launch.Options {
	return launch.Options{
		Cluster: o.Cluster, ID: o.ID, Dir: o.Dir, Address: o.Address, Listen: o.Listen, ClientAddress: o.ClientAddress,
		TLS: config.TLS(o.TLS), Insecure: o.Insecure, ReplaceDisk: o.ReplaceDisk, Settings: o.Settings, Base: o.file, ReuseMachine: true,
		Name: o.Name, Tags: o.Tags, Listener: o.Listener, Dial: o.Dial, NoBootstrap: o.NoBootstrap, InitialBackup: o.InitialBackup,
		SettingsFile: o.SettingsFile, Secret: o.Secret,
		Node: node.Options{
			Machine: o.Machine, Logger: cmp.Or(o.Logger, slog.Default()), DefaultGroupOnly: o.DefaultGroupOnly, OpenGroups: o.groupOpener(),
			Kinds: o.Kinds, Witness: o.Witness,
		},
	}
}

func (o Options) groupOpener() func(func(node.Group) error) error {
	if o.OpenGroups == nil {
		return nil
	}
	return func(open func(node.Group) error) error {
		var stopped error
		err := o.OpenGroups(func(group uint64, machine StateMachine, initial ...ServerID) error {
			err := open(node.Group{ID: raft.GroupID(group), StateMachine: machine, Founders: initial})
			if errors.Is(err, server.ErrFenced) { // No group can run, but the later ones must still be rescued.
				stopped = cmp.Or(stopped, err)
				return nil
			}
			return err
		})
		return cmp.Or(stopped, err)
	}
}
