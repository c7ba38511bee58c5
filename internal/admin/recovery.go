package admin

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// RecoverOptions has the fields of client.RecoverOptions, which documents them.
type RecoverOptions struct {
	Server       raft.ServerID
	Backup       *backup.Parts
	OtherCluster bool
	Empty        bool
	Confirm      func(Recovery) error
	Until        raft.Index
	UntilTime    time.Time
}

// Recovery describes the recovery of a shard.
type Recovery struct {
	Set      string
	Shard    int
	Old, New raft.GroupID    // the shard's old and new group; New is still 0 when Confirm is called
	Server   raft.ServerID   // the first member of the new group
	Last     raft.Index      // last index in Server's copy or in the backup; 0 if unknown
	Lost     []raft.ServerID // the old group's members that have no working replica

	sources RecoverySources
}

// RecoverySources says where the possible sources of a recovery end. A zero value is unknown.
type RecoverySources struct {
	Chosen     wire.Position // the data that the recovery uses; zero for a backup of another cluster
	Copy       wire.Position // the newest usable copy on a running server
	CopyServer raft.ServerID
	BackedUp   raft.Index // the newest backup that was reported to a running server
}

// SourcesOf returns what a recovery knows about its possible sources.
func SourcesOf(r Recovery) RecoverySources { return r.sources }

// note adds what a replica has reported.
func (s *RecoverySources) note(c *shardCopy) {
	s.BackedUp = max(s.BackedUp, raft.Index(c.BackedUp))
	if c.hasData() && !c.LostData && !c.Checks.Quarantined && s.Copy.Before(c.end()) {
		s.Copy, s.CopyServer = c.end(), c.store.Server
	}
}

// RecoverShard implements client.Client.RecoverShard.
func (a *Admin) RecoverShard(ctx context.Context, group raft.GroupID, o RecoverOptions) (Recovery, error) {
	r := &recovery{admin: a, options: o, catalog: a.limitedCatalog()}
	state, err := r.plan(ctx, group)
	if err == nil && o.Backup != nil {
		err = r.readBackup(ctx, state, state.Record(r.command.Group))
	} else if err == nil && o.Empty {
		err = r.beginAbove(ctx, 0)
	}
	if err == nil && o.Confirm != nil {
		if err := o.Confirm(r.Recovery); err != nil {
			return r.Recovery, err
		}
	}
	if err == nil {
		err = r.recordKept(ctx)
	}
	if err == nil && (o.Confirm != nil || o.Backup != nil) {
		err = r.checkUnchanged(ctx, group)
	}
	if err == nil && r.source != nil && r.source.Fenced == "" {
		// Take a snapshot to copy, because a state machine with its own storage has none.
		_, err = a.group(r.Old).TakeSnapshot(ctx, r.source.address)
	}
	if err == nil {
		err = catalog.Do(ctx, r.catalog, catalog.Command{Recover: &r.command})
	}
	if err != nil {
		return r.Recovery, fmt.Errorf("recover group %d: %w", group, err)
	}
	if err := r.finish(ctx); err != nil {
		return r.Recovery, fmt.Errorf("%w: group %d is stopped, but its recovery has not ended; repeat it: %w", wire.ErrUnknown, r.Old, err)
	}
	return r.Recovery, nil
}

// recordKept adds the end of the chosen data to the command, so that the lost servers can report later writes.
func (r *recovery) recordKept(ctx context.Context) error {
	if r.command.Copy && r.sources.Chosen.Index == 0 {
		return nil
	}
	status, err := r.admin.group(catalog.Group).Upgrade(ctx, wire.UpgradeShow)
	if err == nil && status.Level >= 2 {
		r.command.Kept = &r.sources.Chosen
	}
	return err
}

// DiscardGroup implements client.Client.DiscardGroup.
func (a *Admin) DiscardGroup(ctx context.Context, group raft.GroupID) error {
	return catalog.Do(ctx, a.limitedCatalog(), catalog.Command{Discard: group})
}

// recovery holds the state of one call of RecoverShard or RefillShard.
type recovery struct {
	Recovery
	admin     *Admin
	catalog   catalog.Caller
	options   RecoverOptions
	command   catalog.Recover
	source    *shardCopy        // the replica to copy; nil unless a running replica is copied
	part      *io.SectionReader // the shard's part of the backup; nil if no backup is used
	addresses map[raft.ServerID]string

	refills  bool // a rollback is the caller, so the old group may still work
	progress func(done, total int64)
	filledAt raft.Index // the entry that has installed the backup
	// absentLeavers do not answer, but the old group has moved away from them, so a refill does not wait for them.
	absentLeavers []catalog.Store
}

// shardCopy describes a running server's replica of a group. Its GroupStatus is zero if the replica is not open.
type shardCopy struct {
	remote.GroupStatus
	store    catalog.Store
	address  string
	unopened bool
}

func (s *shardCopy) hasData() bool { return s.Born && s.Next > 1 && s.NoSnapshot == "" }

func (s *shardCopy) end() wire.Position { return wire.Position{Term: s.LastTerm, Index: s.Next - 1} }

func (r *recovery) plan(ctx context.Context, group raft.GroupID) (*catalog.State, error) {
	if r.options.Backup != nil && r.options.Empty {
		return nil, fmt.Errorf("%w: choose either a backup or an empty shard", wire.ErrMalformed)
	}
	state, err := r.admin.registeredCatalog(ctx)
	if err != nil && !errors.Is(err, errNeverSharded) {
		return nil, err
	}
	if err != nil || state.Record(group) == nil || state.Record(group).Phase == catalog.Deleted || state.Record(group).Phase == catalog.Creating {
		if record := state.RecoveryOf(group); record != nil { // No server has the old group any more.
			group = record.ID
		} else {
			return nil, fmt.Errorf("%w: it is not an active shard; other groups are recovered only with the whole cluster", catalog.ErrPlacement)
		}
	}
	named := state.Record(group)
	record := state.Record(state.Set(named.Set).Groups[named.Shard])
	if record.Phase != catalog.Recovering && record != named {
		return nil, fmt.Errorf("%w: group %d has replaced it already", catalog.ErrPlacement, record.ID)
	}
	return state, r.planIn(ctx, state, record)
}

// planIn plans the replacement of a shard's current group.
func (r *recovery) planIn(ctx context.Context, state *catalog.State, record *catalog.Record) (err error) {
	r.Set, r.Shard, r.Old = record.Set, record.Shard, record.ID
	if record.Phase == catalog.Recovering {
		r.Old = record.Seed.From
	}
	copies := r.survey(ctx)
	for i := range copies {
		r.sources.note(&copies[i])
	}
	if record.Phase == catalog.Active && !r.refills {
		if err := r.requireLostMajority(state, record, copies); err != nil {
			return err
		}
	}
	r.command = catalog.Recover{Group: record.ID, Copy: r.options.Backup == nil && !r.options.Empty, Again: record.Phase == catalog.Recovering}
	if r.command.Copy {
		err = r.chooseCopy(record, copies)
	} else {
		err = r.chooseHost(state, record)
	}
	if old := state.Record(r.Old); old != nil && r.command.Copy && r.Server == record.Leader {
		if kept, known := old.Kept(); known && old.Seed.Copy { // An interrupted recovery has stopped the same copy.
			r.sources.Chosen = kept
		}
	}
	r.command.Server = r.Server
	if err == nil && r.addresses[r.Server] == "" {
		err = fmt.Errorf("%w: server %d does not answer", catalog.ErrPlacement, r.Server)
	}
	return err
}

// checkUnchanged plans the recovery again, and fails if the shard or the copy to recover from has changed. The shard
// may have accepted writes while the recovery waited for a backup or a confirmation.
func (r *recovery) checkUnchanged(ctx context.Context, group raft.GroupID) error {
	now := &recovery{admin: r.admin, options: r.options, catalog: r.catalog}
	if _, err := now.plan(ctx, group); err != nil {
		return err
	}
	if now.command.Group != r.command.Group || r.command.Copy && now.Last != r.Last {
		return fmt.Errorf("%w: the shard or its copies have changed since the recovery began; nothing was changed, so check "+
			"`oarlock status` and repeat it", catalog.ErrPlacement)
	}
	return nil
}

// survey asks the servers about their replicas of the old group. It returns the answers, with the most up-to-date log first.
func (r *recovery) survey(ctx context.Context) (copies []shardCopy) {
	r.addresses = make(map[raft.ServerID]string)
	servers := r.admin.group(catalog.Group).Servers()
	survey := remote.Survey{
		Question:  remote.Question{Dialer: servers.Dialer, Group: r.Old, Timeout: servers.Timeout()},
		Addresses: servers.Addresses(), Discover: remote.EveryMember,
	}
	for s := range survey.Answers(ctx) {
		if s.Err != nil || r.addresses[s.Server] != "" {
			continue // Skip a server that does not answer: the catalog records whether it is down.
		}
		r.addresses[s.Server] = s.Address
		copies = append(copies, shardCopy{
			GroupStatus: s.Replica(), store: catalog.Store{Server: s.Server, ID: s.Status.Store},
			address: s.Address, unopened: len(s.Status.UnopenedGroups) > 0,
		})
	}
	slices.SortFunc(copies, func(a, b shardCopy) int {
		return cmp.Or(cmp.Compare(b.LastTerm, a.LastTerm), cmp.Compare(b.Next, a.Next), cmp.Compare(len(a.Fenced), len(b.Fenced)))
	})
	return copies
}

// requireLostMajority fails if the group may still elect a leader. A voter counts as working unless it is known to be
// lost.
func (r *recovery) requireLostMajority(state *catalog.State, record *catalog.Record, copies []shardCopy) error {
	quorums := [][]catalog.Store{record.Members}
	if len(copies) > 0 && copies[0].Membership.Index > record.MembersIndex {
		m := copies[0].Membership.Membership
		quorums = [][]catalog.Store{storesOf(m.Voters)}
		if m.Joint() {
			quorums = append(quorums, storesOf(m.Outgoing))
		}
	}
	lost := false
	for _, voters := range quorums {
		working := 0
		for _, voter := range voters {
			works := state.Knows(voter) && !state.Server(voter.Server).Down && r.addresses[voter.Server] == ""
			if at := slices.IndexFunc(copies, func(s shardCopy) bool { return s.store == voter }); at >= 0 {
				works = copies[at].unopened || copies[at].Born && copies[at].Fenced == "" && !copies[at].LostData
			}
			if works {
				working++
			} else if !slices.Contains(r.Lost, voter.Server) {
				r.Lost = append(r.Lost, voter.Server)
			}
		}
		lost = lost || 2*working <= len(voters)
	}
	if !lost {
		return fmt.Errorf("%w: %s has not lost its majority; the cluster notices a lost server within seconds. "+
			"To replace the data of a working shard, use `oarlock rollback --group %d`", catalog.ErrPlacement, record.Name(), record.ID)
	}
	return nil
}

func storesOf(members []raft.Member) (stores []catalog.Store) {
	for _, m := range members {
		stores = append(stores, catalog.StoreOf(m))
	}
	return stores
}

func (r *recovery) chooseCopy(record *catalog.Record, copies []shardCopy) error {
	r.Server = r.options.Server
	if record.Phase == catalog.Recovering { // The old replicas are stopped, and report nothing.
		if r.Server == 0 && record.Seed.Copy {
			r.Server = record.Leader
		} else if r.Server == 0 {
			return fmt.Errorf("%w: an earlier recovery has stopped its replicas: name the server whose copy is to be used", catalog.ErrPlacement)
		}
		return nil
	}
	at := slices.IndexFunc(copies, func(s shardCopy) bool {
		return s.store.Server == r.Server || r.Server == 0 && s.hasData() && !s.LostData
	})
	if at < 0 || !copies[at].hasData() && !copies[at].unopened {
		if other := slices.IndexFunc(copies, func(s shardCopy) bool { return s.hasData() || s.unopened }); r.Server != 0 && other >= 0 {
			return fmt.Errorf("%w: server %d does not answer or has no copy of %s, but server %d has one: name that server, or "+
				"leave out --use", catalog.ErrPlacement, r.Server, record.Name(), copies[other].store.Server)
		}
		return fmt.Errorf("%w: found no copy of %s on a running server: start a server that has one, take the data from a "+
			"backup (--from-backup), or give it up (--empty)", catalog.ErrPlacement, record.Name())
	}
	best := &copies[at]
	unknown := slices.IndexFunc(copies, func(s shardCopy) bool { return s.unopened })
	switch {
	case r.Server != 0:
	case best.Checks.Quarantined:
		return fmt.Errorf("%w: server %d has the newest copy, but its state may be wrong: name a server (--use)", catalog.ErrPlacement, best.store.Server)
	case unknown >= 0:
		return fmt.Errorf("%w: server %d has not opened its copy, which may be the newest: wait, or name a server (--use)",
			catalog.ErrPlacement, copies[unknown].store.Server)
	}
	r.Server = best.store.Server
	if !best.unopened {
		r.Last, r.sources.Chosen = best.Next-1, best.end()
		if !best.Checks.Quarantined {
			r.source = best
		}
	}
	return nil
}

// chooseHost selects the server for a group that begins empty. The balancer corrects a poor choice.
func (r *recovery) chooseHost(state *catalog.State, record *catalog.Record) error {
	r.Server = r.options.Server
	for i := 0; r.Server == 0 && i < len(state.Servers); i++ {
		if s := &state.Servers[(record.Shard+i)%len(state.Servers)]; s.Accepts(record.Kind) && r.addresses[s.Store.Server] != "" {
			r.Server = s.Store.Server
		}
	}
	if r.Server == 0 {
		return fmt.Errorf("%w: no running server accepts the kind %q", catalog.ErrPlacement, record.Kind)
	}
	return nil
}

// readBackup verifies the shard's part of the backup, and records the chosen index and its cluster time. The new group
// must begin at that time, or it would refuse the part.
func (r *recovery) readBackup(ctx context.Context, state *catalog.State, record *catalog.Record) error {
	parts := r.options.Backup
	if parts.Info.Cluster != state.Cluster && !r.options.OtherCluster {
		return fmt.Errorf("the backup belongs to cluster %s, but this is cluster %s: if that is intended, allow it with "+
			"--other-cluster, or OtherCluster in Go", parts.Info.Cluster, state.Cluster)
	}
	group, err := state.PartFor(parts.Info, record)
	if err != nil {
		return err
	}
	var info backup.Info
	if r.part, info = parts.Open(group); r.part == nil {
		return fmt.Errorf("the backup lacks %s: use another backup", record.Name())
	}
	if r.Last, err = ChooseEntry(info, r.options.Until, r.options.UntilTime); err != nil {
		return err
	}
	r.command.Time = info.Snapshot.Time
	end := wire.Position{Term: info.Snapshot.Term, Index: r.Last}
	from, err := backup.NewReader(bufio.NewReader(io.NewSectionReader(r.part, 0, r.part.Size())))
	for err == nil {
		var b raft.Block
		if b, err = from.Next(); err == nil && b.First() <= r.Last {
			r.command.Time, end.Term = b.Time(), b.Term()
		}
	}
	if parts.Info.Cluster == state.Cluster {
		r.sources.Chosen = end
	}
	if !errors.Is(err, io.EOF) {
		return err
	}
	return r.beginAbove(ctx, max(end.Index, raft.Index(end.Term)))
}

// beginAbove makes the new group jump past the end of the backup, and past the known end of the old group. The clock is not
// enough for that, if one of those groups has itself jumped while a clock was ahead.
func (r *recovery) beginAbove(ctx context.Context, end raft.Index) error {
	status, err := r.admin.group(catalog.Group).Upgrade(ctx, wire.UpgradeShow)
	switch reached := time.UnixMicro(int64(end)); {
	case err != nil:
		return err
	case status.Level >= 2:
		r.command.Above = max(end, r.sources.Copy.Index, raft.Index(r.sources.Copy.Term), r.sources.BackedUp)
	case r.refills && reached.After(time.Now()): // Fail before a working group is retired.
		return fmt.Errorf("%w: the backup's indexes come from a clock that showed %s, and %w", wire.ErrRollback,
			reached.UTC().Format(time.RFC3339), ErrNeedsLevel2)
	}
	return nil
}

var errTakenOver = errors.New("another recovery has taken over, or the set was deleted")

// finish waits until the new group has a leader, restores the backup into it, if any, and publishes the group to clients.
func (r *recovery) finish(ctx context.Context) error {
	state, err := catalog.Load(ctx, r.catalog)
	if err != nil {
		return err
	}
	record := state.RecoveryOf(r.Old)
	if want := (catalog.Seed{From: r.Old, Copy: r.command.Copy, Time: r.command.Time}); record == nil || *record.Seed != want || record.Leader != r.Server {
		return errTakenOver
	}
	r.New = record.ID
	if err := r.awaitLeader(ctx); err != nil {
		return err
	}
	group := r.admin.group(r.New)
	if _, err := group.Upgrade(ctx, wire.UpgradeFinalize); err != nil { // This also proves that the group commits.
		return err
	}
	if r.part != nil {
		// The group is empty, so this is a restore: it only reports dropped data.
		o := RollbackOptions{OtherCluster: true, OtherGroup: true, AcceptLoss: true, Progress: r.progress}
		if r.filledAt, err = group.RollbackToEntry(ctx, r.part, r.Last, o); err != nil {
			return err
		}
		// Without this snapshot, the other replicas would store the data twice: as entries, and in their own snapshots.
		// The data is complete even if the state machine cannot take one, which its server reports.
		if _, err := group.TakeSnapshot(ctx, r.addresses[r.Server]); err != nil && !errors.Is(err, wire.ErrSnapshot) {
			return err
		}
	}
	if old := state.Record(r.Old); r.refills && old != nil {
		if err := r.awaitStopped(ctx, old.Holders); err != nil {
			return err
		}
	}
	return catalog.Do(ctx, r.catalog, catalog.Command{Publish: r.New})
}

// recoveryPause is the interval for polling the server that copies a shard.
const recoveryPause = 100 * time.Millisecond

// recoveryCheckPolls is the number of polls between two reads of the catalog.
const recoveryCheckPolls = 20

func (r *recovery) awaitLeader(ctx context.Context) error {
	for polls := 1; ; polls++ {
		s := remote.Question{Dialer: r.admin.Servers().Dialer, Group: r.New}.Ask(ctx, r.addresses[r.Server])
		if s.Err != nil {
			return fmt.Errorf("server %d: %w", r.Server, s.Err)
		}
		for _, g := range s.Status.Groups {
			if g.Fenced != "" {
				return fmt.Errorf("the new replica on server %d has stopped: %s", r.Server, g.Fenced)
			} else if g.Leader == r.Server {
				return nil
			}
		}
		for _, problem := range s.Status.Troubles {
			if s.Status.Kinds.Of(problem) == wire.KindCannotOpen(r.New) {
				return fmt.Errorf("server %d: %s", r.Server, problem)
			}
		}
		if !clock.Sleep(ctx, recoveryPause) {
			return context.Cause(ctx)
		}
		// A group that has ended never gets a leader. A failed read proves nothing, so the wait continues.
		if polls%recoveryCheckPolls == 0 {
			if state, err := catalog.Load(ctx, r.catalog); err == nil && state.HasEnded(r.New) {
				return errTakenOver
			}
		}
	}
}
