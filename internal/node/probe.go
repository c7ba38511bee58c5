package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/raft"
)

// probeTimeout is how long a probe waits for a server that may not exist.
const probeTimeout = 2 * time.Second

// ErrClusterExists reports that an initial member was not formatted because its cluster is already running.
var ErrClusterExists = errors.New("the cluster already exists")

// RefuseRunningCluster returns an error that matches ErrClusterExists if a configured member reports that the cluster
// has been bootstrapped. A bootstrap needs the stores of all initial members, so an initial member without a store
// must then have lost its disk. Servers that do not answer prove nothing and are ignored. If dial is nil, the probe
// uses the member's own certificate.
func RefuseRunningCluster(ctx context.Context, s *Spec, dial certs.Dial) (err error) {
	if s.Log.Kind == LogMemory {
		return nil
	}
	if dial == nil {
		if dial, err = s.clientDial(); err != nil {
			return err
		}
	}
	addresses := s.otherClientAddresses()
	// The member itself may be running on another data directory, unless this program holds its port.
	if own := s.clientAddress(s.Self); own != "" && s.lent == nil {
		addresses = append(addresses, own)
	}
	for i, status := range probeStatuses(ctx, dial, addresses, s.Cluster) {
		for _, g := range status.Groups {
			// Another member on this server's own address is a port conflict, which listening reports.
			if !g.Born || addresses[i] == s.clientAddress(s.Self) && status.Server != s.Self.ID {
				continue
			}
			role := fmt.Sprintf("server %d is not currently a member", s.Self.ID)
			if m, ok := g.Membership.Membership.Member(s.Self.ID); ok {
				role = fmt.Sprintf("its membership lists server %d with store %s", m.ID, m.Store)
			}
			return fmt.Errorf("%w: server %d answers at %s, and %s; nothing was changed", ErrClusterExists, status.Server, addresses[i], role)
		}
	}
	return nil
}

// probeStatuses probes all addresses at once. The status of a server that does not answer is zero.
func probeStatuses(ctx context.Context, dial certs.Dial, addresses []string, cluster raft.ClusterID) []client.Status {
	statuses := make([]client.Status, len(addresses))
	var probes sync.WaitGroup
	for i, address := range addresses {
		probes.Go(func() { statuses[i], _ = probeStatus(ctx, dial, address, cluster) })
	}
	probes.Wait()
	return statuses
}

// probeStatus makes one attempt to get the status of the server at an address. Servers of other clusters refuse it.
func probeStatus(ctx context.Context, dial certs.Dial, address string, cluster raft.ClusterID) (status client.Status, answered bool) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	dialOnce := func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		if err != nil {
			cancel() // The client would otherwise retry until the timeout.
		}
		return conn, err
	}
	c, err := client.New(client.Options{Servers: []string{address}, Cluster: cluster, Dial: dialOnce, Sessionless: true})
	if err != nil {
		return status, false
	}
	defer c.Close() //nolint:errcheck // The client has no session to close.
	status, err = c.Status(ctx)
	return status, err == nil
}

// ServesCluster reports whether a server of the cluster listens at a peer address. It needs no certificate.
func ServesCluster(ctx context.Context, network Network, address string, cluster raft.ClusterID, withTLS bool) bool {
	if withTLS {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		return certs.PresentsServerCertificate(ctx, network.Dial, address, cluster)
	}
	_, answered := probeStatus(ctx, network.Dial, address, cluster)
	return answered
}
