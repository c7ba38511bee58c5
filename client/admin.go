package client

import (
	"context"

	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/clientcore"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/raft"
)

// adminHandle gives the embedded admin.Handle an unexported name.
type adminHandle = admin.Handle

// adminCluster implements admin.Cluster, which documents its methods.
type adminCluster struct{ *Client }

func (c adminCluster) Servers() remote.Group { return c.servers() }

func (c adminCluster) CommandBytesMax() int {
	d := c.driver()
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.closed:
		return 0
	case c.shared != nil:
		return c.shared.CommandBytesMax()
	case c.core != nil:
		return c.core.CommandBytesMax()
	}
	return 0
}

func (c adminCluster) Addresses() ([]string, map[raft.ServerID]string, error) {
	known, err := c.knownAddresses()
	if err != nil {
		return nil, nil, err
	}
	return clientcore.AppendNew(known, c.directory.All()...), c.options.Addresses, nil
}

func (c adminCluster) Shared(group raft.GroupID) admin.Cluster { return adminCluster{c.Group(group)} }

func (c adminCluster) WithSeparate(group raft.GroupID, use func(admin.Cluster) error) error {
	one, err := c.ForGroup(group)
	if err != nil {
		return err
	}
	defer one.Close() //nolint:errcheck // An admin request opens no session.
	defer context.AfterFunc(c.open, func() { _ = one.Close() })()
	return use(adminCluster{one})
}

func (c adminCluster) CatalogStage(ctx context.Context) (UpgradeStatus, error) {
	return c.catalogStage(ctx)
}

func (c adminCluster) DoubtShard() (mayHaveMoved bool, ended error) { return c.doubtShard() }

func (c adminCluster) StartCatalog(ctx context.Context) error { return c.startCatalog(ctx) }
