package launch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/raft"
)

// Run starts a server from the list of all members, whatever its directory holds. It returns while a server without a
// store still waits for the others. An empty list stands for a list of only this server.
func Run(ctx context.Context, o Options, members ...raft.Member) (*node.Node, error) {
	members, err := o.takeListedAddress(members)
	if err != nil {
		return nil, err
	}
	o.pinDir()
	if err := o.validate(true); err != nil {
		return nil, err
	}
	o.Node.Context = ctx
	o.list = &node.List{ReplaceDisk: o.ReplaceDisk, NoBootstrap: o.NoBootstrap}
	if o.InitialBackup != "" {
		o.list.Backup = offline.SourceAt(workdir.Absolute(o.InitialBackup), archive.Point{}).Stream
	}
	c, err := o.listedConfig(members)
	if err != nil {
		return nil, err
	}
	return o.start(c)
}

// ConfigOfRun returns the configuration that Run would use. It needs no state machine, and writes nothing.
func ConfigOfRun(o Options, members ...raft.Member) (*config.Config, error) {
	members, err := o.takeListedAddress(members)
	if err != nil {
		return nil, err
	}
	o.list = new(node.List)
	return o.listedConfig(members)
}

// takeListedAddress checks the list, sets o.Address from it, and returns the complete list.
func (o *Options) takeListedAddress(members []raft.Member) ([]raft.Member, error) {
	if len(members) == 0 {
		return []raft.Member{{ID: o.ID, Address: o.Address}}, nil
	}
	if o.ID == 0 {
		return members, nil // validate reports the missing id.
	}
	listed, err := node.CheckList(o.ID, members)
	if err != nil {
		return nil, fmt.Errorf("oarlock: %w", err)
	}
	o.Address = cmp.Or(o.Address, listed)
	if o.Address != listed {
		return nil, fmt.Errorf("oarlock: server %d has the address %s, but is listed at %s; to listen on another address, "+
			"set Options.Listen", o.ID, o.Address, listed)
	}
	return members, nil
}

func (o Options) listedConfig(members []raft.Member) (*config.Config, error) {
	c, err := o.newConfig(members, !o.NoBootstrap && o.InitialBackup == "")
	if err != nil {
		return nil, err
	}
	for i, m := range c.Members {
		c.Members[i].Founder = m.Founder && !m.Spare
	}
	return c, nil
}

// completeListed adds to the listed members what a configuration file has about them.
func completeListed(c, file *config.Config) {
	for i, m := range c.Members {
		if known, err := file.Member(m.ID); err == nil {
			known.Address, known.Founder = m.Address, m.Founder
			c.Members[i] = known
		}
	}
}

// shareClientPorts lets clients with TLS use the listed addresses, unless a member has a separate address for them.
func shareClientPorts(c *config.Config) {
	if !c.TLS.Enabled() || slices.ContainsFunc(c.Members, func(m config.Member) bool { return cmp.Or(m.ClientAddress, m.Address) != m.Address }) {
		return
	}
	for i, m := range c.Members {
		c.Members[i].ClientAddress = m.Address
	}
}

// recordListed saves the configuration of a server that was started from a list, for the oarlock command and for Start.
func (o Options) recordListed(c *config.Config, p config.Profile) error {
	if o.Base != nil {
		return nil
	}
	var text strings.Builder
	text.WriteString("# The server writes this file at every start, from its options. Do not edit it.\n")
	err := c.Encode(&text)
	if err == nil {
		err = o.dir().SaveClusterFile(text.String())
	}
	if err != nil {
		err = fmt.Errorf("cannot update %s, which the oarlock command reads: %w", o.dir().ClusterFile(), err)
	}
	return errors.Join(err, o.saveProfile(p))
}
