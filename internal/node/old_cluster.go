package node

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

// oldClusterInterval is how often a restored server looks for servers of the cluster that was backed up.
const oldClusterInterval = 30 * time.Second

// watchOldCluster reports a problem for as long as a server of the backed-up cluster is running.
func (s *Server) watchOldCluster(ctx context.Context) {
	old, restored, err := s.spec.Self.Dir.OldCluster()
	var cluster raft.ClusterID
	if restored {
		cluster, err = raft.ParseClusterID(old.Cluster)
	}
	if err != nil {
		s.logger.Warn("cannot check whether the old cluster still runs", "data", s.spec.Self.Dir, "error", err)
	}
	if err != nil || !restored {
		return
	}
	for {
		var running []string
		for id, address := range old.Servers {
			if address != "" && s.findsOldCluster(ctx, address, cluster) {
				running = append(running, fmt.Sprintf("server %s at %s", id, address))
			}
		}
		var problem error
		slices.Sort(running)
		if len(running) > 0 {
			problem = fmt.Errorf("the old cluster %s still runs, and its data differs from this cluster's: "+
				"unless this cluster is only a test copy, stop %s, and move the old data directories elsewhere",
				cluster, strings.Join(running, " and "))
		}
		s.SetProblem("old cluster", problem)
		if !clock.Sleep(ctx, oldClusterInterval) {
			return
		}
	}
}

// findsOldCluster reports whether a server of the old cluster answers at an address. If the restore has kept the name, only
// the history tells the two clusters apart.
func (s *Server) findsOldCluster(ctx context.Context, address string, old raft.ClusterID) bool {
	own, _ := s.GroupStatus(raft.DefaultGroup)
	isConnected := func(m raft.Member) bool { return m.Address == address && s.transport.VisitedBy(m.ID, m.Store) }
	isInThisCluster := address == s.spec.Self.Address || slices.ContainsFunc(own.Membership.Members(), isConnected)
	if isInThisCluster {
		return false
	}
	keptName := old == s.spec.Cluster
	// Ask with a certificate first, because a server of this cluster warns of a caller without one. The certificate watcher
	// reports files that cannot be loaded.
	if dial, err := s.spec.clientDial(); err == nil {
		if a := probe(ctx, dial, []string{address}, s.spec.Cluster)[0]; a.Err == nil {
			// The server has this cluster's name. If it has no history yet, it may be a new member that is still joining.
			history := a.Replica().History
			bothKnown := history != "" && own.History != ""
			return keptName && bothKnown && history != own.History
		}
	}
	if keptName {
		return false // ServesCluster compares only the name, so it would take a server of this cluster for an old one.
	}
	return ServesCluster(ctx, s.spec.network(), address, old, s.spec.requiresTLS())
}

// noteServers adds the members' addresses to those of a datadir.OldCluster.
func noteServers(servers map[string]string, membership raft.Membership) {
	for _, m := range membership.Members() {
		servers[fmt.Sprint(uint64(m.ID))] = m.Address
	}
}
