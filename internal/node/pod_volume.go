package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Pod describes a member that prepares its own volume and joins its cluster by itself (design/members.md#pods). The Spec of a pod
// has a zero Cluster if neither the configuration nor the volume names one.
type Pod struct {
	Volume datadir.Volume
	// Join is a client address of any running server. It may be empty.
	Join string
	// Recorded is the cluster to which the volume belongs, or zero.
	Recorded raft.ClusterID
	// Joined reports that the volume's cluster file shows other members, or that this server was not the first one.
	Joined bool
	// Unreadable is the reason why the volume's cluster file was ignored, or nil.
	Unreadable error

	// Reload returns the Spec for the present contents of the volume.
	Reload func() (*Spec, error)
	// Save durably replaces the volume's cluster file. members may include this server.
	Save func(cluster raft.ClusterID, members []raft.Member, founder bool) error
}

// damagedStoreLifetime is how long a pod keeps a store that it has replaced. It limits a pod to one repair a day.
const damagedStoreLifetime = 24 * time.Hour

// awaitStore waits until the pod's volume has a store of the right cluster, and returns the Spec for that store. The pod
// keeps running meanwhile, so that an operator can run commands in it.
func (s *Spec) awaitStore(ctx context.Context, logger *slog.Logger) (_ *Spec, err error) {
	logger = s.componentLogger(logger, "server")
	var report waitReport
	for {
		if s, err = s.Pod.Reload(); err != nil {
			return nil, err
		}
		var wait *waitError
		if err := s.prepareVolume(ctx, logger); err == nil {
			return s.Pod.Reload()
		} else if !errors.As(err, &wait) {
			return nil, err
		}
		if ctx.Err() == nil && report.isDue(wait) {
			attributes := []any{"reason", wait.reason}
			if wait.cause != nil {
				attributes = append(attributes, "error", wait.cause)
			}
			logger.Warn("the pod is waiting", attributes...)
		}
		if !clock.Sleep(ctx, s.Server.Group.ElectionTimeoutMax) {
			return nil, fmt.Errorf("%w while the pod was waiting: %s: %w", server.ErrClosed, wait.reason, context.Cause(ctx))
		}
	}
}

// prepareVolume makes one attempt to give the pod a store that it can open. The error is a *waitError if a later
// attempt may succeed.
func (s *Spec) prepareVolume(ctx context.Context, logger *slog.Logger) error {
	dir := s.Self.Dir
	// Check for the store both before and after checking the restore marker, because `oarlock init --from-backup` may be
	// running. That command sets the marker before it formats, and removes it last. So the store is complete if both checks
	// find it and the marker is absent.
	formatted, err := dir.HasStore()
	restoring, restoringErr := dir.Restoring()
	stillFormatted, againErr := dir.HasStore()
	_, _, repairing, repairErr := dir.PendingRepair()
	founding, foundingErr := s.Pod.Volume.Founding()
	switch err := errors.Join(err, restoringErr, againErr, repairErr, foundingErr); {
	case err != nil:
		return err
	case restoring || formatted != stillFormatted:
		return &waitError{reason: fmt.Sprintf("a restore into %s has not finished; if it was interrupted, repeat it", dir)}
	case formatted || repairing:
		return s.adoptStore(ctx, logger)
	case founding:
		return s.foundCluster(ctx, logger)
	}
	return s.formatToJoin(ctx, logger)
}

// adoptStore checks the volume's existing store and updates the cluster file, so that the server can start.
func (s *Spec) adoptStore(ctx context.Context, logger *slog.Logger) error {
	pod := s.Pod
	// Remove any bootstrap request before the server starts. A leftover request could bootstrap a new cluster if the store
	// were lost later.
	if err := pod.Volume.EndFounding(); err != nil {
		return err
	}
	if !pod.Recorded.IsZero() && pod.Recorded != s.Cluster {
		return &waitError{reason: fmt.Sprintf("%s holds a server of cluster %s, but cluster.id is %s: correct cluster.id, or "+
			"continue with the restore of the new cluster", pod.Volume, pod.Recorded, s.Cluster)}
	}
	store, err := s.Self.Dir.IntactStore()
	if err != nil {
		return err
	}
	if store.Exists && store.Server != s.Self.ID {
		return s.Invalid("pod.volume", "%s holds server %d, but this pod runs server %d: mount the volume of this pod",
			pod.Volume, store.Server, s.Self.ID)
	}
	if pod.Unreadable != nil {
		logger.Warn("replacing a cluster file that cannot be read", "error", pod.Unreadable)
	}
	if err := errors.Join(pod.Volume.AdoptJoin(), s.expireDamagedStore(logger)); err != nil {
		return err
	}
	if s.Cluster.IsZero() { // The cluster file and the store's identity are both damaged, so ask the leader.
		cluster, members, err := s.askLeader(ctx)
		if err != nil {
			return err
		}
		return pod.Save(cluster, members, false)
	}
	var members []raft.Member
	for _, m := range s.Members {
		members = append(members, raft.Member{ID: m.ID, Address: m.Address})
	}
	return pod.Save(s.Cluster, members, len(s.Server.Group.Founders) > 0)
}

// foundCluster formats the store of a new cluster's first server, unless there are signs that the cluster exists.
func (s *Spec) foundCluster(ctx context.Context, logger *slog.Logger) error {
	clusters, _, err := s.findClusters(ctx)
	if err != nil {
		return err
	}
	if ctx.Err() != nil { // The servers may not have had the time to answer.
		return &waitError{reason: "the bootstrap has not begun"}
	}
	joined, err := s.Self.Dir.Joined()
	if err != nil {
		return err
	}
	if len(clusters) > 0 || joined || s.Pod.Joined {
		logger.Error("refusing to bootstrap a second cluster: a server answers, or this volume has belonged to a cluster",
			"answering", clusters, "volume", s.Pod.Volume)
		if err := s.Pod.Volume.EndFounding(); err != nil {
			return err
		}
		return s.formatToJoin(ctx, logger)
	}
	if s.NameRefusal != nil { // The volume must not record that cluster.
		return s.NameRefusal
	}
	first := *s
	if first.Cluster.IsZero() {
		_, _ = rand.Read(first.Cluster[:]) // rand.Read never returns an error.
	}
	if err := s.Pod.Save(first.Cluster, nil, true); err != nil {
		return err
	}
	if err := Format(&first); err != nil {
		return err
	}
	logger.Info("bootstrapping a new cluster", "cluster", first.Cluster)
	return s.Pod.Volume.EndFounding()
}

// formatToJoin formats a store that can never bootstrap a cluster. It changes nothing until a leader has answered.
func (s *Spec) formatToJoin(ctx context.Context, logger *slog.Logger) error {
	cluster, members, err := s.askLeader(ctx)
	if err != nil {
		return err
	}
	dir := s.Self.Dir
	if remains := cmp.Or(dir.RequireNoStoreFiles(), RefuseFormerState(s)); remains != nil {
		if err := s.expireDamagedStore(logger); err != nil {
			return err
		}
		if kept, err := dir.KeepsDamagedStore(); err != nil {
			return err
		} else if kept {
			return &waitError{cause: remains, reason: fmt.Sprintf("the store is incomplete, and %s still contains the "+
				"damaged store from an earlier repair: delete it", dir.Damaged())}
		}
		logger.Warn("moving the remains of a store aside", "to", dir.Damaged())
		if err := dir.MoveStoreAside(); err != nil {
			return err
		}
	}
	if err := s.Pod.Save(cluster, members, false); err != nil {
		return err
	}
	logger.Info("formatting a store to join the cluster", "cluster", cluster)
	joining := *s
	joining.Cluster = cluster
	if err := joining.beginJoin(); err != nil {
		return err
	}
	return s.keepApplication()
}

// askLeader returns the cluster that the other pods run, and the members as its leader confirms them.
func (s *Spec) askLeader(ctx context.Context) (cluster raft.ClusterID, members []raft.Member, err error) {
	clusters, unreachable, err := s.findClusters(ctx)
	switch {
	case err != nil:
		return cluster, nil, err
	case len(clusters) == 0:
		name := "the cluster"
		if !s.Cluster.IsZero() {
			name = "cluster " + s.Cluster.String()
		}
		return cluster, nil, &waitError{cause: unreachable, reason: fmt.Sprintf("%s holds no usable store, and no server of %s answers "+
			"at %v: bootstrap a new cluster, attach the right volumes, or restore a backup", s.Pod.Volume, name, s.otherClientAddresses())}
	case len(clusters) > 1:
		return cluster, nil, &waitError{reason: fmt.Sprintf("servers of the clusters %v answer: set cluster.id", clusters)}
	}
	found := *s
	found.Cluster = clusters[0]
	membership, err := found.confirmedMembership(ctx)
	return found.Cluster, membership.Members(), err
}

// findClusters returns the bootstrapped clusters whose servers answer. If the Spec names a cluster, only that cluster is
// returned. unreachable has the errors of the connections that failed.
func (s *Spec) findClusters(ctx context.Context) (clusters []raft.ClusterID, unreachable, err error) {
	dial, err := s.clientDial()
	if err != nil {
		return nil, nil, err
	}
	for _, a := range probe(ctx, dial, s.otherClientAddresses(), s.Cluster) {
		if !a.Dialed {
			unreachable = errors.Join(unreachable, a.Err)
		}
		cluster := cmp.Or(s.Cluster, a.Status.Cluster)
		if a.Replica().Born && !cluster.IsZero() && !slices.Contains(clusters, cluster) {
			clusters = append(clusters, cluster)
		}
	}
	return clusters, unreachable, nil
}

// expireDamagedStore deletes the store that an earlier repair has kept, once it is old enough.
func (s *Spec) expireDamagedStore(logger *slog.Logger) error {
	deleted, err := s.Self.Dir.DeleteDamagedStore(time.Now().Add(-damagedStoreLifetime))
	if deleted {
		logger.Info("deleted the damaged store of an earlier repair", "path", s.Self.Dir.Damaged())
	}
	return err
}
