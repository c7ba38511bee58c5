package launch

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"syscall"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/raft"
)

// spec returns this server's node.Spec, set up to use o.Listener and o.Dial.
func (o Options) spec(c *config.Config) (*node.Spec, error) {
	spec, err := c.InternalSpec(o.ID)
	if err != nil {
		return nil, err
	}
	if err := o.checkListener(spec); err != nil {
		return nil, err
	}
	if spec.NameRefusal == nil && node.ClusterNamed(o.Cluster) == spec.Cluster {
		spec.ClusterName, spec.NameRefusal = o.Cluster, node.CheckNewClusterName(o.Cluster)
	}
	spec.OpensState = spec.OpensState || o.Node.OpenMachine != nil
	return spec, spec.UsePort(o.Listener, o.Dial)
}

// checkListener refuses a TCP listener that other machines can reach, unless there is TLS or Insecure is set.
func (o Options) checkListener(spec *node.Spec) error {
	if o.Listener == nil || spec.AdmitsOtherMachines() {
		return nil
	}
	if address, ok := o.Listener.Addr().(*net.TCPAddr); ok && !address.IP.IsLoopback() {
		return fmt.Errorf("oarlock: other machines can reach Options.Listener at %s, but there is no TLS: give every server the "+
			"line from `oarlock secret` as $OARLOCK_SECRET, configure TLS, or set "+
			"Options.Insecure (cluster.insecure) if everyone on that network is allowed to read and write all data", address)
	}
	return nil
}

// checkProfile validates Name and Tags.
func (o Options) checkProfile() error {
	if err := (config.Profile{Name: o.Name, Tags: o.Tags}).Validate(); err != nil {
		return fmt.Errorf("oarlock: Options.Name and Options.Tags: %w", err)
	}
	return nil
}

// profile returns the server's name and tags for this start. o.Name and o.Tags override the configuration. A server that was
// created in code stores them in a separate file, because earlier releases would reject them in the configuration file.
func (o Options) profile(c *config.Config, id raft.ServerID) (p config.Profile, err error) {
	p = o.file.withoutProfile(c.Profile(id), id) // The result is stored, and must not outlive a key of the settings file.
	var stored config.Profile
	if o.Base == nil {
		if err := o.dir().Profile(&stored); err != nil && (o.Name == "" || o.Tags == nil) {
			if errors.Is(err, fs.ErrPermission) { // The file may be intact, or not exist.
				return p, fmt.Errorf("oarlock: %w", err)
			}
			if errors.Is(err, syscall.ENOTDIR) {
				return p, fmt.Errorf("oarlock: the data directory %s is a file, or lies below one; name a directory", o.dir())
			}
			return p, fmt.Errorf("oarlock: %w; delete the file, and pass Options.Name and Options.Tags again", err)
		}
		p.Name = cmp.Or(p.Name, stored.Name)
		if p.Tags == nil {
			p.Tags = stored.Tags
		}
	}
	p.Name = cmp.Or(o.Name, p.Name)
	if o.Tags != nil {
		p.Tags = o.Tags
	}
	if err := p.Validate(); err != nil {
		return p, fmt.Errorf("oarlock: Options.Name and Options.Tags: %w", err)
	}
	return p.Clone(), nil
}

// saveProfile stores the name and tags of a server that has started, so that later starts need not pass them again.
func (o Options) saveProfile(p config.Profile) error {
	if o.Base != nil || o.Name == "" && o.Tags == nil {
		return nil
	}
	if err := o.dir().SaveProfile(config.Profile{Name: p.Name, Tags: p.Tags}); err != nil {
		return fmt.Errorf("cannot store the server's name and tags, so the next start must pass them again: %w", err)
	}
	return nil
}
