// Package launch starts a node from a configuration file, or from options that a program has set in code. In the
// second case it keeps a configuration file in the data directory, so that later starts and the oarlock command can
// read it. The root package and the C library share this package.
package launch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Options describes one server. The root package's Options documents the fields that both have.
type Options struct {
	Cluster                             string
	ID                                  raft.ServerID
	Dir, Address, Listen, ClientAddress string
	TLS                                 config.TLS
	Insecure, ReplaceDisk, NoBootstrap  bool
	Secret                              secret.Text
	InitialBackup                       string
	Until                               archive.Point // the state of InitialBackup to restore
	UntilText                           string        // Until as the operator has written it, which may be an age
	SettingsFile                        string
	Settings                            map[string]string
	Name                                string
	Tags                                map[string]string
	Listener                            net.Listener
	Dial                                func(ctx context.Context, address string) (net.Conn, error)

	// Base supplies all other settings. If it is nil, they come from the defaults or from the data directory.
	Base *config.Config
	Node node.Options
	// ReuseMachine lets a repair reset and reuse the existing state machine if Node.Renew is nil. See node.RenewFromSnapshot.
	ReuseMachine bool
	// Prepare receives the final configuration just before the node starts, and may adjust Node. It may be nil.
	Prepare func(*config.Config, *node.Options)

	list      *node.List   // set by Run
	file      settingsFile // set by ReadSettingsFile
	LostStore raft.StoreID // see node.List.LostStore
}

// FromConfig returns the options of one member of a configuration.
func FromConfig(c *config.Config, id raft.ServerID) (Options, error) {
	m, err := c.Member(id)
	if err != nil {
		return Options{}, err
	}
	return Options{
		Cluster: c.Cluster.String(), ID: m.ID, Dir: c.DataDir(m), Address: m.Address, Listen: m.Listen, ClientAddress: m.ClientAddress,
		TLS: c.TLSFor(m), Insecure: c.Insecure, Base: c,
	}, nil
}

// LogDir returns the directory of the server's log.
func (o Options) LogDir() string { return o.dir().Log() }

func (o Options) inPod() bool { return o.Base != nil && o.Base.Pod != (config.Pod{}) }

func (o Options) dir() datadir.Dir { return datadir.Dir(o.Dir) }

// pinDir makes Dir absolute before a slow start, during which the program may change its working directory. It skips a
// Dir that leaves the working directory: filepath.Abs and the system may disagree on where ".." leads.
func (o *Options) pinDir() {
	if dir, err := filepath.Abs(o.Dir); err == nil && filepath.IsLocal(o.Dir) { // apply reports the error.
		o.Dir = dir
	}
}

// validate checks that the required fields are set. Creating a store requires more fields than opening one.
func (o Options) validate(creates bool) error {
	missing := func(name string) error { return fmt.Errorf("oarlock: Options.%s is required", name) }
	switch {
	case creates && o.inPod():
		return errors.New("oarlock: a pod cannot create or restore a cluster in code; call Start, and see docs/operate/kubernetes.md")
	case o.SettingsFile != "" && o.list == nil:
		return errors.New("oarlock: only a start from a list of members reads Options.SettingsFile; call Run")
	case o.Node.Machine == nil && !o.Node.Witness:
		return missing("Machine")
	case o.ID == 0:
		return missing("ID")
	case o.Dir == "":
		return missing("Dir")
	case o.list != nil && o.Cluster == "":
		return fmt.Errorf("%w, or cluster.name in the settings file", missing("Cluster"))
	case creates && o.Cluster == "":
		return missing("Cluster")
	case creates && o.Address == "":
		return missing("Address")
	}
	return o.checkProfile()
}

// checkInitialMembers requires that the list includes this server, because the list must be the same on all initial members.
func (o Options) checkInitialMembers(members []raft.Member) error {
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

// newConfig returns the configuration for a server that has no store yet. It lists the server and the given members.
func (o Options) newConfig(members []raft.Member, initial bool) (*config.Config, error) {
	c := config.Default()
	c.Cluster = node.ClusterNamed(o.Cluster)
	if o.Base != nil {
		c = o.Base.Clone()
		c.Members = nil
	}
	known := slices.Clone(members)
	if !slices.ContainsFunc(known, func(m raft.Member) bool { return m.ID == o.ID }) {
		known = append(known, raft.Member{ID: o.ID, Address: o.Address})
	}
	for _, m := range known {
		c.Members = append(c.Members, config.Member{
			ID: m.ID, Address: m.Address, Founder: initial, Data: filepath.Join("..", strconv.FormatUint(uint64(m.ID), 10)),
		})
	}
	if o.list != nil && o.Base != nil {
		completeListed(c, o.Base)
	}
	return c, o.apply(c)
}

// loadConfig returns the configuration for a server that has a store.
func (o Options) loadConfig() (*config.Config, error) {
	c := o.Base
	if c == nil {
		loaded, err := config.Load(o.dir().ClusterFile())
		if errors.Is(err, fs.ErrNotExist) {
			return nil, o.missingConfigError()
		}
		if err != nil {
			return nil, err
		}
		c = loaded
	}
	if o.Cluster != "" && node.ClusterNamed(o.Cluster) != c.Cluster {
		return nil, fmt.Errorf("oarlock: %s belongs to cluster %s, but Options.Cluster is %q", cmp.Or(c.Path(), o.Dir), c.Cluster, o.Cluster)
	}
	c = c.Clone()
	return c, o.apply(c)
}

// missingConfigError explains how to proceed if the data directory has no configuration file.
func (o Options) missingConfigError() error {
	formatted, err := o.dir().HasStore()
	if formatted {
		return fmt.Errorf("oarlock: %s has a store but no %s: start the server with the cluster file that created it (Open in Go); "+
			"only if the server has never run, delete the directory and create it again", o.Dir, datadir.ClusterFileName)
	}
	return errors.Join(err, fmt.Errorf("%w: %s has no %s; check that the disk is mounted; if this is a new server, call Create or Join once",
		persistentlog.ErrNotFormatted, o.Dir, datadir.ClusterFileName))
}

// apply overrides a configuration with the options, and validates the result.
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
	if o.TLS != (config.TLS{}) {
		if c.TLS, err = absolutePaths(o.TLS); err != nil {
			return err
		}
	}
	for _, key := range slices.Sorted(maps.Keys(o.Settings)) {
		if err := c.Set(key, o.Settings[key]); err != nil {
			return fmt.Errorf("oarlock: Options.Settings: %w", err)
		}
	}
	if err := o.file.override(c, o.ID); err != nil {
		return err
	}
	if o.list != nil {
		shareClientPorts(c)
	}
	// Take the member's pointer again, because c.Set may have reallocated c.Members.
	if m := &c.Members[at]; o.Listener != nil && c.TLS.Enabled() && m.ClientAddress == "" {
		m.ClientAddress = m.Address
	}
	if err := cmp.Or(o.applySecret(c), o.file.locate(c.Validate())); err != nil {
		return err
	}
	return o.checkProtection(c)
}

// absolutePaths makes the paths absolute. The configuration file would resolve relative ones against the data directory.
func absolutePaths(names config.TLS) (config.TLS, error) {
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

// saveConfig writes the configuration into the data directory, where Start finds it. It replaces the file of an
// interrupted attempt. Call it only while there is no store.
func (o Options) saveConfig(c *config.Config) error {
	if err := o.dir().Create(); err != nil {
		return fmt.Errorf("oarlock: %w", err)
	}
	if err := os.Remove(o.dir().ClusterFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("oarlock: %w", err)
	}
	if err := c.Write(o.dir().ClusterFile()); err != nil {
		return err
	}
	return o.dir().Sync()
}
