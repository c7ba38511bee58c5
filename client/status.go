package client

import (
	"context"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
)

// The types of a server's status.
type (
	// Status is the state of one server.
	// For its fields, see [github.com/oarlock/oarlock/internal/remote.Status].
	Status = remote.Status
	// GroupStatus is what one server knows about one group.
	// For its fields, see [github.com/oarlock/oarlock/internal/remote.GroupStatus].
	GroupStatus = remote.GroupStatus
	// Progress is the leader's view of a member's replication progress.
	// For its fields, see [github.com/oarlock/oarlock/internal/remote.Progress].
	Progress = remote.Progress
)

// Profile is the name and the tags that a member announces. See server.Profile.
type Profile = wire.Profile

// ZoneLoss says what the loss of one zone would stop. It is the same type as server.ZoneLoss, which describes its fields.
type ZoneLoss = wire.ZoneLoss

// Status returns the state of the server that the client is connected to. That server is the leader, if the group has
// one.
func (c *Client) Status(ctx context.Context) (Status, error) {
	raw, err := c.call(ctx, OpStatus, nil)
	if err != nil {
		return Status{}, err
	}
	return remote.ParseStatus(raw)
}

// ServerStatus returns the state of the server at the given client address. It makes one attempt on a connection of its
// own, and needs no leader. Status.Groups lists all groups that the server has opened. If Options.Group is set, it
// lists only that group, and is empty if the server has not opened it.
func (c *Client) ServerStatus(ctx context.Context, address string) (Status, error) {
	a := remote.Question{Dialer: c.dialer().AnyHistory(), Group: c.options.Group}.Ask(ctx, address)
	return a.Status, a.Err
}
