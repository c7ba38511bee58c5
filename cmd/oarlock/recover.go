package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

type recoverFlags struct {
	outputFile string
	scratch    string
	useServer  uint64
	confirm    string
	force      bool
	partial    bool
	group      groupFlag

	// These are for one shard of a running cluster.
	fromBackup                   string
	empty, discard, otherCluster bool
}

func newRecover() *cobra.Command {
	var f recoverFlags
	c := &cobra.Command{
		Use:   "recover DATA_DIR... [--to FILE]",
		Short: "Recover the data of a cluster or a shard that has lost its majority",
		Long: "Reads the data directories of stopped servers and shows which server has the newest log. The directories\n" +
			"are not modified. With --to, the command writes all of that server's data to a backup file, after you\n" +
			"have confirmed that the old servers will never start again. Then create a new cluster from the file with\n" +
			"`oarlock init CONFIG --from-backup FILE`.\n\n" +
			"Use this command only if a majority of the servers is permanently lost. Copy the data directories of all\n" +
			"remaining servers to one machine, and pass them all as arguments. The command copies each log to the\n" +
			"--scratch directory and reads the copy. It refuses to write a backup while any server of the cluster\n" +
			"still responds.\n\n" +
			"If the servers have several groups, the command takes the newest log of each group, and writes all groups to\n" +
			"the file. It lists the groups without a usable copy, and fails for them unless you pass --partial. --use then\n" +
			"decides only for groups whose best copy has lost data, is quarantined or cannot be read.\n\n" +
			"By default, the copies go into the directory that contains the --to file. Without --to, they go into\n" +
			"the system's temporary directory.\n\n" +
			"If the cluster runs, but one shard has lost its majority for good, pass the configuration file instead:\n" +
			"  oarlock recover CONFIG --group SET/NUMBER\n" +
			"The shard gets a new group with the newest copy that a running server has, or with the data that --from-backup\n" +
			"or --empty chooses. The replicas of the old group are stopped, and kept until you delete them with --discard.",
		Args: func(c *cobra.Command, given []string) error {
			if len(given) == 0 && !f.group.isSet() {
				return exactArgs("DATA_DIR")(c, given)
			}
			return nil
		},
		RunE: func(c *cobra.Command, dirs []string) error {
			if f.group.shard != "" && (f.discard || !f.isRunningRecovery(dirs)) {
				return withCode(exitUsage, errors.New("with --discard or data directories, --group needs the id of a group, which "+
					"`oarlock status` prints"))
			}
			if f.isRunningRecovery(dirs) {
				return recoverShard(c.Context(), dirs, f)
			}
			if f.fromBackup != "" || f.empty || f.discard || f.otherCluster {
				return withCode(exitUsage, errors.New("--from-backup, --other-cluster, --empty and --discard are for a shard of a running "+
					"cluster: pass CONFIG instead of data directories"))
			}
			return recoverCluster(c.Context(), dirs, f)
		},
	}
	c.Flags().StringVar(&f.outputFile, "to", "", "write a backup to this file")
	c.Flags().StringVar(&f.scratch, "scratch", "",
		"directory for temporary copies of the logs (default: see above)")
	c.Flags().Uint64Var(&f.useServer, "use",
		0, "recover from the server with this id, even if its log is not the newest or it has lost data")
	c.Flags().StringVar(&f.confirm, "confirm", "", "the old cluster's id; skips the confirmation prompt")
	c.Flags().BoolVar(&f.force, "force", false, forceBackupHelp)
	c.Flags().BoolVar(&f.partial, "partial", false, "leave out groups without a usable copy, instead of failing")
	c.Flags().StringVar(&f.fromBackup, "from-backup", "", "with CONFIG: take the shard's data from this backup `FILE`")
	c.Flags().BoolVar(&f.otherCluster, "other-cluster", false, "with --from-backup: accept a backup from a different cluster")
	c.Flags().BoolVar(&f.empty, "empty", false, "with CONFIG: give up the shard's data, and start it empty")
	c.Flags().BoolVar(&f.discard, "discard", false, "with CONFIG: delete the replicas of a group that was recovered")
	c.MarkFlagsMutuallyExclusive("from-backup", "empty", "discard")
	f.group.resolves = true
	f.group.addTo(c, groupFilterHelp)
	return c
}

func recoverCluster(ctx context.Context, dirs []string, f recoverFlags) (err error) {
	if err := refuseRepeatedDirs(dirs); err != nil {
		return err
	}
	if f.outputFile != "" {
		if err := refuseStoreAsScratch(f.scratch, dirs); err != nil {
			return err
		}
		f.scratch = cmp.Or(f.scratch, filepath.Dir(f.outputFile))
	}
	var survivors []*config.Stopped
	defer func() {
		for _, s := range survivors {
			err = errors.Join(err, s.Close())
		}
	}()
	survivors, unreadable, err := openSurvivors(dirs, f)
	if err != nil {
		return err
	}
	if f.group.id == 0 && len(withoutDefaultGroup(storedGroups(survivors))) > 0 {
		return recoverGroups(ctx, survivors, unreadable, f)
	}
	return recoverGroup(ctx, survivors, unreadable, f)
}

// refuseStoreAsScratch catches `--scratch $UNSET DATA_DIR...`, which would leave the writes of the first directory out.
func refuseStoreAsScratch(scratch string, dirs []string) error {
	hasStore, _ := datadir.Dir(scratch).HasStore() // Copying a log reports a directory that cannot be used.
	if scratch == "" || !hasStore || refuseRepeatedDirs(append([]string{scratch}, dirs...)) != nil {
		return nil
	}
	return withCode(exitUsage, fmt.Errorf("--scratch %s is a data directory, and its writes would not be recovered; nothing was "+
		"written. Pass it as a DATA_DIR too, or choose another directory", scratch))
}

// recoverGroup recovers the group that the survivors were opened with.
func recoverGroup(ctx context.Context, survivors []*config.Stopped, unreadable []string, f recoverFlags) error {
	best, err := chooseRecoverySource(survivors, raft.ServerID(f.useServer))
	if e := printStoppedServers(survivors, best, unreadable); e != nil || err != nil {
		return errors.Join(err, e)
	}
	if best.NeedsSnapshot {
		return fmt.Errorf("nothing was written: server %d has no snapshot: %s", best.Server, apply.SnapshotAdvice)
	}
	if f.outputFile == "" {
		fmt.Fprintln(stdout, "nothing was changed; to write a backup of the selected server, add --to FILE")
		return nil
	}
	if len(unreadable) > 0 && f.useServer == 0 {
		return fmt.Errorf("nothing was written: %d of the directories cannot be read, and may contain acknowledged "+
			"writes that server %d lacks; make those directories readable, or accept losing those writes with --use %d",
			len(unreadable), best.Server, best.Server)
	}
	if best.Quarantined && f.useServer == 0 {
		return fmt.Errorf("nothing was written: server %d has the newest log, but its state differed from the majority's; "+
			"accept that state with --use %d, or give another server's id and lose the newer entries", best.Server, best.Server)
	}
	if err := f.checkOutputFile(best); err != nil {
		return err
	}
	isShard := f.group.id > catalog.Group && hasCatalog(best) // Its file cannot become a second cluster.
	if !isShard {
		if err := refuseLiveCluster(ctx, survivors); err != nil {
			return err
		}
		if err := confirmShutdown(survivors, f.confirm, os.Stdin); err != nil {
			return err
		}
	}
	var info backup.Info
	if err := createBackupFile(f.outputFile, f.force, func(to io.Writer) (err error) {
		info, err = best.Backup(to)
		return err
	}); err != nil {
		return err
	}
	if err := datadir.Dir(best.Dir).Owner().Give(f.outputFile); err != nil {
		return err
	}
	fmt.Fprintf(stdout, "wrote a backup of server %d, up to entry %d, to %s\n", best.Server, info.Last, f.outputFile)
	if isShard {
		fmt.Fprintf(stdout, "give it to the shard in a running cluster: oarlock recover CONFIG --group N --from-backup %s\n", f.outputFile)
		return nil
	}
	if groups := storedGroups(survivors); len(withoutDefaultGroup(groups)) > 0 {
		fmt.Fprintf(stdout, "the file holds only group %d; to recover all of the groups %v, repeat the command without --group\n",
			f.group.orDefault(), groups)
	}
	if f.group.orDefault() == raft.DefaultGroup {
		fmt.Fprintf(stdout, "create a new cluster from it: oarlock init CONFIG --from-backup %s\n", f.outputFile)
	} else {
		fmt.Fprintf(stdout, "`oarlock init --from-backup` needs group 1; the application must read the state of group %d "+
			"from the file with server.Replay, or restore the file into a separate, empty store with server.Restore\n", f.group.id)
	}
	return nil
}

// checkOutputFile refuses a file that must not be replaced, before the user is asked for a confirmation.
func (f recoverFlags) checkOutputFile(from *config.Stopped) error {
	if f.force {
		return nil
	}
	planned := backup.Info{Cluster: from.Cluster, Snapshot: raft.SnapshotMeta{Group: f.group.orDefault()}, Last: from.Last}
	return withForceAdvice(backup.CheckReplace(f.outputFile, planned))
}

// refuseRepeatedDirs fails if two arguments name the same directory. Opening a directory twice would fail with the
// misleading message that a server is using it.
func refuseRepeatedDirs(dirs []string) error {
	stats := make([]os.FileInfo, len(dirs))
	for i, dir := range dirs {
		stats[i], _ = os.Stat(dir) // openSurvivors reports a directory that cannot be read.
		if at := slices.IndexFunc(stats[:i], func(s os.FileInfo) bool { return os.SameFile(s, stats[i]) }); at >= 0 {
			return fmt.Errorf("%s and %s are the same directory; pass each directory once", dirs[at], dir)
		}
	}
	return nil
}

// openSurvivors opens the chosen group in each data directory. unreadable describes the directories that cannot be
// opened. The caller must close the opened ones, even if there is an error.
func openSurvivors(dirs []string, f recoverFlags) (opened []*config.Stopped, unreadable []string, err error) {
	var skipped []string
	for _, dir := range dirs {
		switch s, err := config.OpenStoppedGroup(dir, f.scratch, f.group.orDefault()); {
		case errors.Is(err, persistentlog.ErrInUse):
			return opened, nil, fmt.Errorf("%w; nothing was changed", err)
		case errors.Is(err, server.ErrNoGroup): // A server that never hosted the group has none of its writes.
			skipped = append(skipped, err.Error())
		case err != nil:
			unreadable = append(unreadable, err.Error())
		default:
			opened = append(opened, s)
		}
	}
	if len(opened) == 0 {
		return nil, nil, fmt.Errorf("none of the directories can be read: %s", strings.Join(append(unreadable, skipped...), "; "))
	}
	for _, s := range opened {
		if s.Cluster != opened[0].Cluster {
			return opened, nil, fmt.Errorf("%s belongs to cluster %s, but %s belongs to cluster %s: all directories must belong to the same cluster",
				opened[0].Dir, opened[0].Cluster, s.Dir, s.Cluster)
		}
	}
	if err := refuseSeveralHistories(opened); err != nil {
		return opened, nil, err
	}
	for _, text := range skipped {
		fmt.Fprintln(stdout, "skipped:", text)
	}
	return opened, unreadable, nil
}

// refuseSeveralHistories fails if the stores were created or restored separately. The newest log would then not contain
// the acknowledged writes of the others.
func refuseSeveralHistories(survivors []*config.Stopped) error {
	var first *config.Stopped
	for _, s := range survivors {
		if s.History == "" {
			continue
		}
		if first = cmp.Or(first, s); s.History != first.History {
			return fmt.Errorf("%s and %s have different histories, because they were created or restored separately under the "+
				"same cluster id; nothing was written: recover each history from its own directories", first.Dir, s.Dir)
		}
	}
	return nil
}

// refuseLiveCluster fails if a server of the cluster answers. That server may have newer writes.
func refuseLiveCluster(ctx context.Context, survivors []*config.Stopped) error {
	var running []string
	for _, s := range survivors {
		for _, m := range s.Running(ctx) {
			running = append(running, fmt.Sprintf("server %d at %s", m.ID, m.Address))
		}
	}
	if len(running) == 0 {
		return nil
	}
	slices.Sort(running)
	return fmt.Errorf("servers of the cluster are still running: %s; nothing was written. If the cluster has a "+
		"leader, use `oarlock backup`. Otherwise stop these servers, and pass their data directories too",
		strings.Join(slices.Compact(running), ", "))
}

// chooseRecoverySource returns the server given by --use, or else the server with the newest log that has not lost
// data. That log has every acknowledged write that any of the servers still has. Among equal logs, it prefers one
// whose replica was not quarantined, and then one that has a snapshot.
func chooseRecoverySource(survivors []*config.Stopped, use raft.ServerID) (best *config.Stopped, err error) {
	for _, s := range survivors {
		if use != 0 && s.Server == use {
			return s, nil
		}
		if use == 0 && !s.Lost && (best == nil || s.NewerThan(best) || best.Quarantined && !best.NewerThan(s) ||
			best.NeedsSnapshot && !s.NeedsSnapshot && !s.Quarantined && !best.NewerThan(s)) {
			best = s
		}
	}
	switch {
	case use != 0:
		return nil, fmt.Errorf("none of the directories belongs to server %d", use)
	case best == nil:
		return nil, errors.New("every store lacks data that its server had acknowledged; to use one anyway, give its server's id with --use")
	}
	return best, nil
}

func printStoppedServers(survivors []*config.Stopped, best *config.Stopped, unreadable []string) error {
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SERVER\tLAST TERM\tLAST ENTRY\tCOMMITTED\tDIRECTORY\tNOTE")
	var commit raft.Index
	for _, s := range survivors {
		note := ""
		switch {
		case s.Lost:
			note = "lacks data that it had acknowledged"
		case s.Quarantined:
			note = "quarantined: its state may be wrong"
		case s == best:
			note = "selected for recovery"
		}
		commit = max(commit, s.Commit)
		fmt.Fprintf(w, "%d\t%d\t%d\t%d\t%s\t%s\n", s.Server, s.LastTerm, s.Last, s.Commit, s.Dir, note)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	for _, text := range unreadable {
		fmt.Fprintln(stdout, "cannot be read:", text)
	}
	if best != nil && best.Last > commit {
		fmt.Fprintf(stdout, "entries %d to %d are not known to be committed. They are kept, and may contain writes that were never "+
			"acknowledged\n", commit+1, best.Last)
	}
	return nil
}

// confirmShutdown lists the old cluster's servers, which must never start again, and requires the user to confirm that
// with the cluster's id.
func confirmShutdown(survivors []*config.Stopped, given string, from io.Reader) error {
	var members []raft.Member
	for _, s := range survivors {
		for _, m := range s.Members {
			if !slices.ContainsFunc(members, func(o raft.Member) bool { return o.ID == m.ID }) {
				members = append(members, m)
			}
		}
	}
	slices.SortFunc(members, func(a, b raft.Member) int { return cmp.Compare(a.ID, b.ID) })
	fmt.Fprintln(stdout, "These servers must never start again. If they did, there would be two clusters with different data:")
	for _, m := range members {
		fmt.Fprintf(stdout, "  server %d at %s: remove it from its supervisor, and move its data directory away\n",
			m.ID, m.Address)
	}
	cluster := survivors[0].Cluster.String()
	if given == "" {
		fmt.Fprintf(stdout, "To confirm, type the id of the old cluster, %s: ", cluster)
		line, err := readAnswer(from)
		if err != nil && line == "" {
			return withCode(exitUsage, errors.New("not confirmed, so nothing was written; in a script, use --confirm"))
		}
		given = strings.TrimSpace(line)
	}
	if given != cluster {
		return withCode(exitUsage, fmt.Errorf("%q is not the id of the old cluster (%s), so nothing was written",
			given, cluster))
	}
	return nil
}
