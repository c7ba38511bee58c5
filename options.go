package oarlock

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// Options configures a node. Machine is always required. Create and Join also require Cluster, ID, Dir and Address.
// Start requires ID and Dir; it reads the cluster name and the addresses from the data directory.
type Options struct {
	Cluster string       // unique cluster name (or the id from a cluster file), the same on all servers
	ID      ServerID     // this server's id; never reuse it for a different server
	Dir     string       // data directory; never share it between processes or start a server from a copy
	Address string       // host:port where the other servers reach this one
	Machine StateMachine // each node needs a new instance

	Listen        string       // address to listen on, if different from Address
	ClientAddress string       // host:port where clients connect instead of Address; required with TLS
	TLS           TLS          // the zero value means plain TCP
	Insecure      bool         // accept connections from other machines without TLS
	Logger        *slog.Logger // slog.Default() if nil; slog.New(slog.DiscardHandler) silences it

	// ReplaceDisk lets Join create a new store even though the cluster already has a member with this id and a
	// different store. Set it only if the old disk is lost, not if it is merely unmounted: the old store must never be
	// used again.
	ReplaceDisk bool

	// Settings holds values for other keys of the cluster file, such as "timing.heartbeat_interval": "60ms". See
	// package config.
	Settings map[string]string

	file *config.Config // what Load has read
}

// TLS holds the paths of three PEM files: the node's certificate, its key, and the CA certificates used to verify all
// servers and clients. docs/operations.md lists the names that a certificate must contain.
type TLS struct{ Certificate, Key, Authorities string }

// Load reads a cluster file and returns the options of one of its servers. Set Machine before you pass the options to
// Start. You may also change other fields.
func Load(file string, id ServerID) (Options, error) {
	c, err := config.Load(file)
	if err != nil {
		return Options{}, err
	}
	m, err := c.Member(id)
	if err != nil {
		return Options{}, err
	}
	return Options{
		Cluster: c.Cluster.String(), ID: id, Dir: c.DataDir(m), Address: m.Address, Listen: m.Listen, ClientAddress: m.ClientAddress,
		TLS: TLS(c.TLSFor(m)), Insecure: c.Insecure, file: c,
	}, nil
}

// clusterFile is the file in the data directory that Create and Join write: it names the cluster and the members that
// there were, and the oarlock command reads it.
const clusterFile = "cluster.toml"

func (o Options) clusterFile() string { return filepath.Join(o.Dir, clusterFile) }

// clusterID returns the id that a cluster's name stands for.
func clusterID(name string) raft.ClusterID {
	if id, err := raft.ParseClusterID(name); err == nil {
		return id
	}
	sum := sha256.Sum256([]byte("oarlock cluster " + name))
	return raft.ClusterID(sum[:16])
}

func (o Options) check(creates bool) error {
	missing := func(name string) error { return fmt.Errorf("oarlock: Options.%s is required", name) }
	switch {
	case o.Machine == nil:
		return missing("Machine")
	case o.ID == 0:
		return missing("ID")
	case o.Dir == "":
		return missing("Dir")
	case creates && o.Cluster == "":
		return missing("Cluster")
	case creates && o.Address == "":
		return missing("Address")
	}
	return nil
}

// among refuses a list of initial members that is not the same on all servers: each must have itself in it.
func (o Options) among(members []Member) error {
	for _, m := range members {
		if m.ID == o.ID && m.Address == o.Address {
			return nil
		}
	}
	if len(members) == 0 {
		return nil
	}
	return fmt.Errorf("oarlock: Create: the member list does not include server %d at %s; pass the same complete list on every server", o.ID, o.Address)
}

// fresh makes the configuration of a server that has no store yet, and of the members that it knows.
func (o Options) fresh(members []Member, founders bool) (*config.Config, error) {
	c := config.Default()
	c.Cluster = clusterID(o.Cluster)
	if o.file != nil {
		c = o.file.Clone()
		c.Members = nil
	}
	known := slices.Clone(members)
	if !slices.ContainsFunc(known, func(m Member) bool { return m.ID == o.ID }) {
		known = append(known, Member{ID: o.ID, Address: o.Address})
	}
	for _, m := range known {
		c.Members = append(c.Members, config.Member{
			ID: m.ID, Address: m.Address, Founder: founders, Data: filepath.Join("..", strconv.FormatUint(uint64(m.ID), 10)),
		})
	}
	return c, o.apply(c)
}

// stored reads the configuration of a server that has a store.
func (o Options) stored() (*config.Config, error) {
	c := o.file
	if c == nil {
		loaded, err := config.Load(o.clusterFile())
		if errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("%w: %s has no %s; check that the disk is mounted; if this is a new server, call Create or Join once", ErrNoStore, o.Dir, clusterFile)
		}
		if err != nil {
			return nil, err
		}
		c = loaded
	}
	if o.Cluster != "" && clusterID(o.Cluster) != c.Cluster {
		return nil, fmt.Errorf("oarlock: %s belongs to cluster %s, but Options.Cluster is %q", cmp.Or(c.Path(), o.Dir), c.Cluster, o.Cluster)
	}
	c = c.Clone()
	return c, o.apply(c)
}

// apply puts what the options say into a configuration, and validates it.
func (o Options) apply(c *config.Config) error {
	dir, err := filepath.Abs(o.Dir)
	if err != nil {
		return fmt.Errorf("oarlock: Options.Dir: %w", err)
	}
	at := slices.IndexFunc(c.Members, func(m config.Member) bool { return m.ID == o.ID })
	if at < 0 {
		return fmt.Errorf("oarlock: %s has no server %d", cmp.Or(c.Path(), "the cluster"), o.ID)
	}
	m := &c.Members[at]
	m.Data, m.Address = dir, cmp.Or(o.Address, m.Address)
	m.Listen, m.ClientAddress = cmp.Or(o.Listen, m.Listen), cmp.Or(o.ClientAddress, m.ClientAddress)
	c.Insecure = c.Insecure || o.Insecure
	if o.TLS != (TLS{}) {
		if c.TLS, err = o.TLS.absolute(); err != nil {
			return err
		}
	}
	for _, key := range slices.Sorted(maps.Keys(o.Settings)) {
		if err := c.Set(key, o.Settings[key]); err != nil {
			return fmt.Errorf("oarlock: Options.Settings: %w", err)
		}
	}
	return c.Validate()
}

// absolute returns the names as a file in another folder has them.
func (t TLS) absolute() (config.TLS, error) {
	names := config.TLS(t)
	for _, name := range []*string{&names.Certificate, &names.Key, &names.Authorities} {
		if *name == "" {
			continue
		}
		absolute, err := filepath.Abs(*name)
		if err != nil {
			return names, fmt.Errorf("oarlock: Options.TLS: %w", err)
		}
		*name = absolute
	}
	return names, nil
}

// write puts the configuration into the data directory, where Start finds it. What an interrupted attempt has left there
// is replaced: there is no store yet.
func (o Options) write(c *config.Config) error {
	if err := os.MkdirAll(o.Dir, 0o700); err != nil {
		return fmt.Errorf("oarlock: %w", err)
	}
	if err := os.Remove(o.clusterFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("oarlock: %w", err)
	}
	return c.Write(o.clusterFile())
}

func (o Options) logger() *slog.Logger {
	if o.Logger == nil {
		return slog.Default()
	}
	return o.Logger
}
