package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// placedBackup is a backup that a member without a store has found in its data directory at its start
// (design/members.md#a-placed-backup). Only the task that creates the store uses the fields.
type placedBackup struct {
	cluster  raft.ClusterID
	servers  map[string]string // the newest address of every server that it names, by id; nil until the file is read
	failure  error             // why it cannot be restored in this process run
	restored bool
}

// awaitPlacedBackup returns a *waitError if a server has a placed backup, unless this server is the one to restore it.
func (s *Spec) awaitPlacedBackup(answers listAnswers) error {
	voters, path := s.listedVoters(), s.Self.Dir.PlacedBackup()
	if s.List.Backup != nil || len(voters) == 0 || s.List.placed != nil && voters[0] == s.Self.ID {
		return nil
	}
	if s.List.placed != nil {
		return &waitError{reason: fmt.Sprintf("waiting for server %d to restore the backup: it needs a copy of %s at its start", voters[0], path)}
	}
	if late, err := s.Self.Dir.HasPlacedBackup(); err != nil {
		return err
	} else if late {
		return &waitError{reason: path + " has appeared after the start: restart this server when the file is complete"}
	}
	for _, a := range answers {
		if a.List.Begins == wire.BeginsFromPlacedBackup {
			return &waitError{reason: fmt.Sprintf("waiting for server %d, which has a %s: see its log", a.Status.Server, datadir.PlacedBackupName)}
		}
	}
	return nil
}

// explainUnusedBackup adds to the error of a join why the server does not restore its placed backup instead.
func (s *Spec) explainUnusedBackup(err error) error {
	if err == nil || s.List.placed == nil || slices.Index(s.listedVoters(), s.Self.ID) != 0 {
		return err
	}
	const why = datadir.PlacedBackupName + " is not restored, because another server still has a cluster: to restore it, stop all " +
		"servers, and move their data away; to keep that cluster: "
	if wait, waits := errors.AsType[*waitError](err); waits {
		return &waitError{reason: why + wait.reason, cause: wait.cause}
	}
	return fmt.Errorf("%s%w", why, err)
}

// restorePlaced makes one attempt to restore the placed backup. The caller has checked that no listed server has a cluster.
func (s *Spec) restorePlaced(ctx context.Context, o Options) error {
	p, path := s.List.placed, s.Self.Dir.PlacedBackup()
	stream := func(_ context.Context, use func(io.Reader) error) error { return backup.WithFile(path, use) }
	if p.servers == nil && p.failure == nil {
		p.failure = stream(ctx, func(from io.Reader) error {
			return p.read(apply.CancellableReader{Ctx: ctx, From: from}, appname.Of(o.Machine))
		})
	}
	if p.failure == nil {
		if err := s.requireNoOtherCluster(ctx, p); err != nil {
			return err
		}
		here := *s
		here.UsualDir = "" // The file shows that this directory is meant, even if the old store was moved next to it.
		p.failure = here.restoreFirstStore(ctx, stream)
	}
	if p.failure != nil {
		return &waitError{reason: fmt.Sprintf("%s is not restored: %v; then restart this server", datadir.PlacedBackupName, p.failure)}
	}
	p.restored = true
	return nil
}

// read verifies the backup, and collects the servers of its default group.
func (p *placedBackup) read(from io.Reader, program appname.Program) error {
	set, err := backup.NewSetReader(from)
	if err != nil {
		return err
	}
	p.cluster, p.servers = set.Cluster(), make(map[string]string)
	for part, err := set.Next(); !errors.Is(err, io.EOF); part, err = set.Next() {
		if err == nil && part.Info().Snapshot.Group == raft.DefaultGroup {
			err = p.readDefaultGroup(part, program)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (p *placedBackup) readDefaultGroup(part *backup.Reader, program appname.Program) error {
	if name := part.Info().Application; name != "" && program.Name != "" && !program.Accepts(name) {
		return fmt.Errorf("it is a backup of the application %q, but this application is %q: use another backup", name, program.Name)
	}
	noteServers(p.servers, part.Info().Snapshot.Membership)
	for block, err := part.Next(); !errors.Is(err, io.EOF); block, err = part.Next() {
		if err != nil {
			return err
		}
		changes, err := wire.DecodeMemberships([]raft.Block{block})
		if err != nil {
			return err
		}
		for _, at := range changes {
			noteServers(p.servers, at.Membership)
		}
	}
	return nil
}

// requireNoOtherCluster returns a *waitError if a server that only the backup names has a cluster, or may restore one.
// A silent server does not count, because it may be gone for good.
func (s *Spec) requireNoOtherCluster(ctx context.Context, p *placedBackup) error {
	wait := func(format string, args ...any) error {
		return &waitError{reason: datadir.PlacedBackupName + " is not restored yet: " + fmt.Sprintf(format, args...)}
	}
	_, named := p.servers[fmt.Sprint(uint64(s.Self.ID))]
	if wasAlone := named && len(p.servers) == 1; len(s.Members) == 1 && s.Self.ID != 1 && !wasAlone {
		// Every server that was added with a list of only itself would restore a cluster of its own.
		return wait("this server lists only itself, but the backup names others; start all servers with the same complete list")
	}
	dial, err := s.clientDial()
	if err != nil {
		return err
	}
	unlisted := slices.DeleteFunc(slices.Sorted(maps.Values(p.servers)), func(address string) bool {
		return address == "" || slices.ContainsFunc(s.Members, func(m Member) bool { return m.Address == address })
	})
	for _, a := range probe(ctx, dial, unlisted, s.Cluster) {
		// A server refuses the probe if it has another name, or does not accept this server's certificate.
		refuses := a.Err != nil && ServesCluster(ctx, s.network(), a.Address, p.cluster, s.requiresTLS())
		// A server that lists this one begins no cluster without asking it.
		listsThis := slices.Contains(a.List.Members, wire.ClientAddress{ID: uint64(s.Self.ID), Address: s.Self.Address})
		switch {
		case refuses, a.Err == nil && !a.List.Waiting:
			return wait("the backup names a server at %s, which still runs on its data; stop it, and move its data directory away", a.Address)
		case a.List.Begins == wire.BeginsFromPlacedBackup && !listsThis:
			return wait("the server at %s has such a file too, but another list; start all servers with the same list", a.Address)
		}
	}
	return ctx.Err() // A cancelled probe proves nothing.
}

// refuseNewPlacedBackup fails if the backup beside a store asks for a restore, because the server would serve the old data
// instead. Only the lowest voter restores such a file, so a stray copy never stops a second server.
func (s *Spec) refuseNewPlacedBackup() error {
	dir := s.Self.Dir
	// Before a store's first start, a crash may have left the file, or a release that only reported it.
	_, hasStarted, err := dir.BackupSetting()
	if err != nil || !hasStarted || slices.Index(s.listedVoters(), s.Self.ID) != 0 {
		return err
	}
	if info, err := describeBackupFile(dir.PlacedBackup()); err == nil && s.hasUsed(info) { // No restore leaves an unreadable file.
		return nil
	}
	return fmt.Errorf("%w: %s lies beside a store; %s; to keep the present data, move that file away",
		ErrNotRestored, dir.PlacedBackup(), s.restoreAdvice())
}

// hasUsed reports whether this directory was restored from a backup, or has joined a cluster while it had a copy of it.
func (s *Spec) hasUsed(info backup.Info) bool {
	source := sourceOf(info.Cluster.String(), info.Taken)
	if old, _, err := s.Self.Dir.OldCluster(); err == nil && sourceOf(old.Cluster, old.Taken) == source {
		return true
	}
	done, err := describeBackupFile(s.Self.Dir.PlacedBackup() + datadir.DoneSuffix)
	return err == nil && sourceOf(done.Cluster.String(), done.Taken) == source
}

// renamePlacedBackup ensures that no later start restores a file in the directory. Call it before a store serves or joins.
func (s *Spec) renamePlacedBackup(o Options) error {
	if s.List.Backup != nil { // The setting takes precedence, and may name this very file.
		return nil
	}
	dir := s.Self.Dir
	if found, err := dir.HasPlacedBackup(); err != nil || !found {
		return err
	}
	logger := s.componentLogger(cmp.Or(o.Logger, discardLogger), "server")
	renamed, err := dir.RenamePlacedBackup()
	switch p := s.List.placed; {
	case err != nil && p == nil && !s.wasRestoredUnderItsName(): // It may be a mount that start.from_backup once named.
		logger.Warn("cannot rename the backup; move it away, or a start of all servers without their stores restores it", "error", err)
	case err != nil:
		return fmt.Errorf("%s must not be restored at a later start: move it away: %w", dir.PlacedBackup(), err)
	case p != nil && p.restored:
		logger.Info("renamed the restored backup", "file", renamed)
	default:
		s.List.skipped = renamed
		logger.Warn("renamed the backup, which has no effect once the server has a store", "file", renamed)
	}
	return nil
}

// wasRestoredUnderItsName reports whether the store comes from a backup of this cluster, which only a placed one can be.
func (s *Spec) wasRestoredUnderItsName() bool {
	old, _, err := s.Self.Dir.OldCluster() // watchOldCluster reports the error.
	return err == nil && old.Cluster == s.Cluster.String()
}
