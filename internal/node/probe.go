package node

import (
	"context"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/dialer"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// probeTimeout is how long a probe waits for each step of a server that may not exist.
const probeTimeout = 2 * time.Second

// ErrClusterExists reports that an initial member was not formatted because its cluster is already running.
var ErrClusterExists = wire.ErrClusterExists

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
	// Also probe the member's own address, because the member may be running on another data directory. Skip that if this
	// program already holds the port.
	if own := s.clientAddress(s.Self); own != "" && s.lent == nil {
		addresses = append(addresses, own)
	}
	for _, a := range probe(ctx, dial, addresses, s.Cluster) {
		for _, g := range a.Status.Groups {
			// Ignore a different member on this server's own address. That is a port conflict, which is reported when the
			// server tries to listen.
			if !g.Born || a.Address == s.clientAddress(s.Self) && a.Status.Server != s.Self.ID {
				continue
			}
			role := fmt.Sprintf("server %d is not currently a member", s.Self.ID)
			if m, ok := g.Membership.Membership.Member(s.Self.ID); ok {
				role = fmt.Sprintf("its membership lists server %d with store %s", m.ID, m.Store)
			}
			return fmt.Errorf("%w: server %d answers at %s, and %s; nothing was changed", ErrClusterExists, a.Status.Server, a.Address, role)
		}
	}
	return nil
}

// probe asks the servers at the addresses for the status of the default group. Servers of other clusters refuse that.
func probe(ctx context.Context, dial certs.Dial, addresses []string, cluster raft.ClusterID) []remote.Answer {
	return probeSurvey(dial, addresses, cluster).All(ctx)
}

func probeSurvey(dial certs.Dial, addresses []string, cluster raft.ClusterID) *remote.Survey {
	return &remote.Survey{Addresses: addresses, Question: remote.Question{
		Dialer: remote.Dialer{Dial: dial, Cluster: cluster},
		Group:  raft.DefaultGroup, NeedsGroup: true, Timeout: probeTimeout, Repeat: true,
	}}
}

// ServesCluster reports whether a server of the cluster listens at a peer address. It needs no certificate.
func ServesCluster(ctx context.Context, network Network, address string, cluster raft.ClusterID, withTLS bool) bool {
	if !withTLS {
		return probe(ctx, network.Dial, []string{address}, cluster)[0].Err == nil
	}
	ask := func() (bool, error) {
		ctx, cancel := progress.WithTimeout(ctx, probeTimeout)
		defer cancel()
		return certs.PresentsServerCertificate(ctx, network.Dial, address, cluster)
	}
	presented, err := ask()
	if dialer.AwaitLookup(ctx, err, remote.LookupWait) {
		presented, _ = ask() // A server that cannot be reached proves nothing.
	}
	return presented
}
