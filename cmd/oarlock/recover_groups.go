package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// groupRecovery is the choice for one group.
type groupRecovery struct {
	group  raft.GroupID
	copies []*config.Stopped // those that have entries
	source *config.Stopped   // nil if the group has no usable copy
	note   string            // why there is no source, or what the operator must know about it
}

// recoverGroups recovers all groups. No directory need be the newest for all of them, so each group has its own source.
func recoverGroups(ctx context.Context, stores []*config.Stopped, unreadable []string, f recoverFlags) error {
	use := raft.ServerID(f.useServer)
	if use != 0 && !slices.ContainsFunc(stores, func(s *config.Stopped) bool { return s.Server == use }) {
		return fmt.Errorf("none of the directories belongs to server %d", use)
	}
	plan, shards, err := planRecovery(stores, use)
	if err != nil {
		return err
	}
	servers := withAllMembers(stores, plan)
	if err := printRecoveryPlan(plan, servers, unreadable, shards != nil); err != nil {
		return err
	}
	if f.outputFile == "" {
		fmt.Fprintln(stdout, "nothing was changed; to write a backup of the selected logs, add --to FILE")
		return nil
	}
	if err := f.checkRecoveryPlan(plan, shards, unreadable); err != nil {
		return err
	}
	if err := refuseLiveCluster(ctx, servers[:1]); err != nil {
		return err
	}
	if err := confirmShutdown(servers, f.confirm, os.Stdin); err != nil {
		return err
	}
	var info backup.Info
	if err := createBackupFile(f.outputFile, f.force, func(to io.Writer) (err error) {
		info, err = writeRecoveredSet(to, stores[0].Cluster, plan, shards)
		return err
	}); err != nil {
		return err
	}
	if err := datadir.Dir(plan[0].source.Dir).Owner().Give(f.outputFile); err != nil {
		return err
	}
	flag := ""
	if len(info.Missing) > 0 {
		flag = " --partial"
	}
	fmt.Fprintf(stdout, "wrote a backup of %s to %s\n", countGroups(info), f.outputFile)
	fmt.Fprintf(stdout, "create a new cluster from it: oarlock init CONFIG --from-backup %s%s\n", f.outputFile, flag)
	return nil
}

// planRecovery returns the choice for each group in ascending order, and the catalog if the cluster has one.
func planRecovery(stores []*config.Stopped, use raft.ServerID) (plan []groupRecovery, shards *catalog.State, err error) {
	groups := slices.Compact(append([]raft.GroupID{raft.DefaultGroup}, storedGroups(stores)...))
	sharded := slices.Contains(groups, catalog.Group) && slices.ContainsFunc(stores, hasCatalog)
	for _, group := range groups {
		if sharded && group >= catalog.Group {
			rest, shards, err := planShards(stores, use)
			return append(plan, rest...), shards, err
		}
		choice, err := chooseGroupSource(stores, group, use, nil)
		if err != nil {
			return nil, nil, fmt.Errorf("group %d: %w", group, err)
		}
		plan = append(plan, choice)
	}
	return plan, nil, nil
}

// chooseGroupSource selects the newest log of a group, and reads it completely. If that log is unusable and no other
// one is as new, the group has no source unless the operator has named a server. shard may be nil.
func chooseGroupSource(stores []*config.Stopped, group raft.GroupID, use raft.ServerID, shard *catalog.Record) (groupRecovery, error) {
	r := groupRecovery{group: group}
	var problems []string
	for _, store := range stores {
		if !slices.Contains(store.Groups, group) {
			continue
		}
		if s, err := store.OfGroup(group); errors.Is(err, server.ErrNoGroup) {
			continue // the replica was erased
		} else if err != nil {
			problems = append(problems, fmt.Sprintf("server %d: %v", store.Server, err))
		} else if s.Last > 0 {
			r.copies = append(r.copies, s)
		}
	}
	if err := refuseSeveralHistories(r.copies); err != nil {
		return r, err
	}
	if len(problems) == 0 { // a log that cannot be loaded may be the newest
		r.source, problems = newestUsableCopy(r.copies)
	}
	if r.source != nil && hasMovedAway(r.source, shard) {
		r.source, problems = nil, []string{fmt.Sprintf("server %d has only an outdated or incomplete copy from a move", r.source.Server)}
	}
	if named := slices.IndexFunc(r.copies, func(s *config.Stopped) bool { return s.Server == use }); r.source == nil && named >= 0 {
		if _, err := r.copies[named].Backup(io.Discard); err == nil {
			r.source, problems = r.copies[named], append(problems, "chosen with --use")
		} else {
			problems = append(problems, fmt.Sprintf("server %d: %v", use, err))
		}
	}
	if s := r.source; s != nil && !slices.ContainsFunc(s.Members, func(m raft.Member) bool { return m.ID == s.Server && m.Store == s.Store }) {
		problems = append(problems, "this server is not a member of the group, so its copy may be old")
	}
	if r.source == nil && len(problems) == 0 {
		problems = []string{"no directory has any of its entries"}
	}
	r.note = strings.Join(strings.Fields(strings.Join(slices.Compact(problems), "; ")), " ")
	return r, nil
}

// newestUsableCopy returns one of the newest copies that have not lost data, or the reasons why none can be used.
func newestUsableCopy(copies []*config.Stopped) (_ *config.Stopped, problems []string) {
	newest, _ := chooseRecoverySource(copies, 0) // it fails only if every copy has lost data
	for _, s := range copies {
		switch {
		case newest == nil:
			problems = append(problems, fmt.Sprintf("server %d lacks data that it had acknowledged", s.Server))
		case s.Lost || newest.NewerThan(s):
		case s.Quarantined:
			problems = append(problems, fmt.Sprintf("server %d is quarantined: its state may be wrong", s.Server))
		default:
			_, err := s.Backup(io.Discard)
			if err == nil {
				return s, nil
			}
			problems = append(problems, fmt.Sprintf("server %d: %v", s.Server, err))
		}
	}
	return nil, problems
}

// withAllMembers returns descriptions of the stores that each list the members of all groups.
func withAllMembers(stores []*config.Stopped, plan []groupRecovery) (servers []*config.Stopped) {
	var members []raft.Member
	seen := make(map[raft.Member]bool)
	for _, r := range plan {
		for _, s := range r.copies {
			for _, m := range s.Members {
				if key := (raft.Member{ID: m.ID, Address: m.Address}); !seen[key] {
					seen[key], members = true, append(members, key)
				}
			}
		}
	}
	for _, s := range stores {
		servers = append(servers, &config.Stopped{Identity: s.Identity, Members: members})
	}
	return servers
}

func printRecoveryPlan(plan []groupRecovery, servers []*config.Stopped, unreadable []string, sharded bool) error {
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "GROUP\tSERVER\tLAST TERM\tLAST ENTRY\tCOMMITTED\tCOPIES\tNOTE")
	for _, r := range plan {
		if r.source == nil {
			fmt.Fprintf(w, "%d\t-\t-\t-\t-\t%d\tno usable copy: %s\n", r.group, len(r.copies), r.note)
			continue
		}
		var commit raft.Index
		for _, s := range r.copies {
			commit = max(commit, s.Commit)
		}
		s := r.source
		fmt.Fprintf(w, "%d\t%d\t%d\t%d\t%d\t%d of %d\t%s\n", r.group, s.Server, s.LastTerm, s.Last, commit, len(r.copies), len(s.Members), r.note)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	for _, text := range unreadable {
		fmt.Fprintln(stdout, "cannot be read:", text)
	}
	fmt.Fprintln(stdout, "entries after COMMITTED are kept, and may contain writes that were never acknowledged")
	var absent []raft.ServerID
	for _, m := range servers[0].Members {
		if !slices.ContainsFunc(servers, func(s *config.Stopped) bool { return s.Server == m.ID }) {
			absent = append(absent, m.ID)
		}
	}
	if slices.Sort(absent); len(absent) > 0 {
		what := "a group"
		if sharded {
			what = "every shard is listed, but another group"
		}
		fmt.Fprintf(stdout, "%s that only the servers %v hosted is not listed; it needs a backup\n", what, slices.Compact(absent))
	}
	return nil
}

// checkRecoveryPlan refuses to lose data that the operator has not agreed to lose, before the user is asked for a
// confirmation.
func (f recoverFlags) checkRecoveryPlan(plan []groupRecovery, shards *catalog.State, unreadable []string) error {
	var missing []backup.Missing
	var planned backup.Info
	if shards != nil {
		planned.Catalog, planned.Shards = true, shards.BackupSets()
	}
	for _, r := range plan {
		if s := r.source; s == nil {
			missing = append(missing, backup.Missing{Group: r.group, Reason: r.note})
		} else {
			planned.Parts = append(planned.Parts, backup.Info{Cluster: s.Cluster, Snapshot: raft.SnapshotMeta{Group: r.group}, Last: s.Last})
		}
	}
	switch {
	case len(unreadable) > 0:
		return fmt.Errorf("nothing was written: %d of the directories cannot be read, and may contain acknowledged writes that "+
			"the others lack; make those directories readable, or accept losing those writes and leave them out", len(unreadable))
	case plan[0].source == nil:
		return errors.New("nothing was written: a new cluster needs group 1, which has no usable copy; accept a server's copy " +
			"with --use ID, or recover another group with --group N")
	case len(missing) > 0 && !f.partial:
		return withPartialAdvice(fmt.Errorf("%w: there is no usable copy of %s; nothing was written: pass more directories, "+
			"or accept a server's copy with --use ID", backup.ErrMissing, backup.DescribeMissing(missing)))
	case f.force:
		return nil
	}
	return withForceAdvice(backup.CheckReplace(f.outputFile, planned))
}

func writeRecoveredSet(to io.Writer, cluster raft.ClusterID, plan []groupRecovery, shards *catalog.State) (_ backup.Info, err error) {
	groups := make([]raft.GroupID, len(plan))
	for i, r := range plan {
		groups[i] = r.group
	}
	var set *backup.SetWriter
	if at := slices.Index(groups, catalog.Group); shards != nil {
		plan = slices.Concat(plan[at:at+1], plan[:at], plan[at+1:])
		set, err = backup.NewShardedSetWriter(to, cluster, groups, shards.BackupSets())
	} else {
		set, err = backup.NewSetWriter(to, cluster, groups)
	}
	if err != nil {
		return backup.Info{}, err
	}
	for _, r := range plan {
		var part backup.Info
		if r.source == nil {
			err = set.Omit(r.group, r.note)
		} else if part, err = r.source.Backup(set); err == nil {
			err = set.EndPart(part)
		}
		if err != nil {
			return backup.Info{}, fmt.Errorf("group %d: %w", r.group, err)
		}
	}
	return set.Close()
}
