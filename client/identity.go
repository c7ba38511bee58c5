package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/raft"
)

// Identity returns the cluster and the group that the client works on. If Options.Cluster is zero, it tries each server
// once, and returns the cluster of the first that answers.
func (c *Client) Identity(ctx context.Context) (raft.ClusterID, raft.GroupID, error) {
	if !c.options.Cluster.IsZero() {
		return c.options.Cluster, c.group(), nil
	}
	addresses, _, failures := adminCluster{c}.Addresses()
	for _, address := range addresses {
		server := remote.Stream{Dialer: c.dialer(), Address: address}
		err := server.Connect(ctx)
		server.Close()
		if err == nil {
			return server.Cluster, c.group(), nil
		}
		failures = errors.Join(failures, fmt.Errorf("%s: %w", address, err))
	}
	return raft.ClusterID{}, 0, fmt.Errorf("client: no server has reported its cluster id: %w", errors.Join(ErrNotSent, failures))
}
