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

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/raft"
)

type recoverFlags struct {
	outputFile string
	scratch    string
	compare    string
	useServer  uint64
	confirm    string
	force      bool
	partial    bool
	acceptLoss bool
	dryRun     bool
	json       bool
	group      groupFlag

	// These flags apply only to recovering one shard of a running cluster.
	fromBackup, until            string
	empty, discard, otherCluster bool
}

func newRecover() *cobra.Command {
	var f recoverFlags
	c := &cobra.Command{
		Use:   "recover DATA_DIR... [--to FILE]",
		Short: "Recover the data of a cluster or a shard that has lost its majority",
		Long: "Reads the data directories of stopped servers and shows which server has the newest log. The directories\n" +
			"are not modified. With --to, the command writes all of that server's data to a backup file, after you\n" +
			"have confirmed that the old servers will never start again.\n\n" + restoreHelp + "\n\n" +
			"Use this command only if a majority of the servers is permanently lost. Copy the data directories of all\n" +
			"remaining servers to one machine, and pass them all as arguments. The command copies each log to the\n" +
			"--scratch directory and reads the copy. It refuses to write a backup while any server of the cluster\n" +
			"still responds.\n\n" +
			"Pass damaged directories too: the command merges their intact parts. If the damage may hide acknowledged\n" +
			"writes, it names the last entry that it can save, and the --use that it needs, if any.\n\n" +
			"If the servers have several groups, the command takes the newest log of each group, and writes all groups to\n" +
			"the file. It lists the groups without a usable copy, and fails for them unless you pass --partial. --use then\n" +
			"decides only for groups whose best copy has lost data, is quarantined or cannot be read.\n\n" +
			"With --use, the command also continues without the directories that it cannot read. Every group then loses\n" +
			"the writes that are only there.\n\n" +
			"By default, the copies go into the directory that contains the --to file. Without --to, they go into\n" +
			"the system's temporary directory.\n\n" +
			"If the cluster runs, but one shard has lost its majority for good, pass an address or the file instead:\n" +
			"  oarlock recover CONFIG --group SET/NUMBER\n" +
			"The shard gets a new group with the newest copy that a running server has, or with the data that --from-backup\n" +
			"or --empty chooses. The replicas of the old group are stopped, and kept until you delete them with --discard.",
		Args: func(c *cobra.Command, given []string) error {
			if len(given) == 0 && !f.group.isSet() {
				return exactArgs("DATA_DIR")(c, given)
			}
			return nil
		},
		RunE: func(c *cobra.Command, given []string) error { return f.run(c, given) },
	}
	c.Flags().StringVar(&f.outputFile, "to", "", "write a backup to this file")
	c.Flags().StringVar(&f.scratch, "scratch", "",
		"directory for temporary copies of the logs, or of an archive's state (default: see above)")
	c.Flags().Uint64Var(&f.useServer, "use",
		0, "recover from the server with this id, even if its log is not the newest or it has lost data")
	c.Flags().StringVar(&f.confirm, "confirm", "", "the old cluster's name or id; skips the confirmation prompt")
	c.Flags().BoolVar(&f.force, "force", false, forceBackupHelp)
	c.Flags().BoolVar(&f.partial, "partial", false, "leave out groups without a usable copy, instead of failing")
	c.Flags().StringVar(&f.fromBackup, "from-backup", "", "with CONFIG: take the shard's data from this backup `FILE` or archive")
	c.Flags().StringVar(&f.compare, "compare", "", "fail if this backup `FILE` or archive is newer (default: the archive in CONFIG)")
	refuseRepeats(c.Flag("compare"))
	c.Flags().BoolVar(&f.acceptLoss, "accept-loss", false, "recover even if a backup or an archive is newer, or cannot be read")
	c.Flags().StringVar(&f.until, "until", "", "with --from-backup: "+untilHelp)
	c.Flags().BoolVar(&f.otherCluster, "other-cluster", false, "with --from-backup: accept a backup from a different cluster")
	c.Flags().BoolVar(&f.empty, "empty", false, "with CONFIG: give up the shard's data, and start it empty")
	c.Flags().BoolVar(&f.discard, "discard", false, "with CONFIG: delete the replicas of a group that was recovered")
	c.MarkFlagsMutuallyExclusive("from-backup", "empty", "discard")
	c.Flags().BoolVar(&f.dryRun, "dry-run", false, "show which data would be used, but change nothing")
	c.Flags().BoolVar(&f.json, "json", false, "print the result as JSON; a recovery then needs --confirm")
	f.group.addTo(c, groupFilterHelp)
	return c
}

func (f recoverFlags) run(c *cobra.Command, given []string) error {
	switch running := f.isRunningRecovery(given); {
	case f.group.shard != "" && f.discard:
		return withCode(exitUsage, errors.New("with --discard, --group needs the id of a group, which `oarlock status` prints: "+
			"the shard's name now stands for its new group"))
	case f.until != "" && f.fromBackup == "":
		return withCode(exitUsage, errors.New("--until needs --from-backup"))
	case f.json && running && f.confirm == "" && !f.dryRun:
		return errJSONCannotAsk
	case running:
		path := append(given, configFlag(c))[0]
		if err := cmp.Or(refuseSecondConfig(c, path), refuseTwoDefaults(c, path)); err != nil {
			return err
		}
		view := object{"dry_run": f.dryRun}
		if err := recoverShard(c.Context(), path, f, view); errors.Is(err, errDryRun) {
			fmt.Fprintln(textOutput(f.json), dryRunOutcome)
		} else if err != nil {
			return err
		}
		return printJSONIf(f.json, view)
	case f.fromBackup != "" || f.empty || f.discard || f.otherCluster:
		return withCode(exitUsage, errors.New("--from-backup, --other-cluster, --empty and --discard are for a shard of a running "+
			"cluster: pass CONFIG instead of data directories"))
	}
	path := configFileOf(configFlag(c)) // Without --compare, the configuration names the archive to compare with.
	if !isFile(path) {
		at := slices.IndexFunc(given, func(dir string) bool { return isFile(configFileOf(dir)) })
		path = configFileOf(given[max(at, 0)])
	}
	if f.compare == "" {
		if err := refuseTwoDefaults(c, configFlag(c)); err != nil {
			return err
		}
	}
	return recoverCluster(c.Context(), given, path, f)
}

func recoverCluster(ctx context.Context, dirs []string, configPath string, f recoverFlags) (err error) {
	if err := refuseRepeatedDirs(dirs); err != nil {
		return err
	}
	if f.outputFile != "" {
		if err := checkDestination("--to", f.outputFile); err != nil {
			return err
		}
		if err := cmp.Or(refuseStoreAsFlag("scratch", f.scratch, dirs), refuseStoreAsFlag("compare", f.compare, dirs)); err != nil {
			return err
		}
		f.scratch = cmp.Or(f.scratch, filepath.Dir(f.outputFile))
	}
	if err := f.group.findInStores(dirs, f.scratch); err != nil {
		return err
	}
	o := offline.RecoveryOptions{Group: f.group.id, Use: raft.ServerID(f.useServer), Partial: f.partial, Open: storesOpener(f.scratch)}
	if f.confirm != "" {
		o.Cluster = node.ClusterNamed(f.confirm)
	}
	r, err := offline.OpenRecovery(dirs, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	warnOfDamage(r)
	if f.json && f.outputFile == "" {
		if f.compare != "" {
			_, err = f.compareDirectories(ctx, configPath, r)
		}
		return errors.Join(err, r.CheckSources(), printJSON(recoveryObject(r)))
	}
	if err := errors.Join(r.CheckSources(), printRecovery(noticeOutput(f.json), r)); err != nil {
		return err
	}
	if len(r.Unreadable) > 0 && f.useServer != 0 {
		fmt.Fprintf(stderr, "warning: --use leaves out %d of the directories, which cannot be read. The backup will lack all "+
			"acknowledged writes and whole groups that are only there. To keep them, check the paths and make them readable\n", len(r.Unreadable))
	}
	if absent := r.Absent(); len(absent) > 0 {
		fmt.Fprintf(stderr, "warning: the directories of the servers %v are missing, and may have newer acknowledged writes. "+
			"Pass every directory that still exists, also that of a witness\n", absent)
	}
	instead, err := f.compareDirectories(ctx, configPath, r)
	if err != nil {
		return err
	}
	if f.outputFile == "" {
		printRecoveryDryRun(r)
		return nil
	}
	if err := f.writeBackup(ctx, r); err != nil {
		return err
	}
	if instead != "" && !f.dryRun { // An operator follows the last steps on the screen.
		fmt.Fprintf(stderr, "warning: %s lacks writes that the compared source has; %s", f.outputFile, instead)
	}
	return nil
}

func (f recoverFlags) writeBackup(ctx context.Context, r *offline.Recovery) error {
	if err := f.approve(ctx, r); err != nil {
		return err
	}
	view := recoveryObject(r)
	view["dry_run"] = f.dryRun
	if f.dryRun {
		fmt.Fprintln(textOutput(f.json), dryRunOutcome)
		return printJSONIf(f.json, view)
	}
	var info backup.Info
	if err := createBackupFile(f.outputFile, f.force, func(to io.Writer) (err error) {
		info, err = r.Backup(to)
		return err
	}); err != nil {
		return err
	}
	if err := datadir.Dir(r.Choices[0].Source.Dir).Owner().Give(f.outputFile); err != nil {
		return err
	}
	printRecovered(noticeOutput(f.json), r, info, f.outputFile)
	view["backup"] = backupObject(info, false)
	return printJSONIf(f.json, view)
}

// approve runs the checks that must pass before the backup is written, and then asks the user for a confirmation.
func (f recoverFlags) approve(ctx context.Context, r *offline.Recovery) error {
	if err := r.CheckLosses(); err != nil {
		return withPartialAdvice(err)
	}
	if !f.force {
		if err := backup.CheckReplace(f.outputFile, r.Planned()); err != nil {
			return withForceAdvice(err)
		}
	}
	if r.IsShard() || r.IsAbandoned() {
		return nil
	}
	if err := r.CheckStopped(ctx); err != nil || f.dryRun {
		return err
	}
	if f.json && f.confirm == "" {
		return errJSONCannotAsk
	}
	out := noticeOutput(f.json)
	fmt.Fprintln(out, "These servers must never start again on their old data. If they did, there would be two clusters with different data:")
	for _, m := range slices.CompactFunc(r.Members(), func(a, b raft.Member) bool { return a.ID == b.ID }) {
		fmt.Fprintf(out, "  server %d at %s: remove it from its supervisor, and move its data directory away\n", m.ID, m.Address)
	}
	return confirmID("To confirm", "the old cluster", "nothing was written", r.Cluster, f.confirm)
}

// refuseStoreAsFlag fails if path is a data directory that is not among dirs. That happens with `--scratch $UNSET
// DATA_DIR...`, and the recovery would then miss the writes in the first directory.
func refuseStoreAsFlag(flag, path string, dirs []string) error {
	hasStore, _ := datadir.Dir(path).HasStore() // Ignore the error: copying a log reports it.
	if path == "" || !hasStore || refuseRepeatedDirs(append([]string{path}, dirs...)) != nil {
		return nil
	}
	return withCode(exitUsage, fmt.Errorf("--%s %s is a data directory, and its writes would not be recovered; nothing was "+
		"written. Pass it as a DATA_DIR too, or choose another directory", flag, path))
}

// refuseRepeatedDirs fails if two arguments name the same directory. Opening a directory twice would fail with the
// misleading message that a server is using it.
func refuseRepeatedDirs(dirs []string) error {
	stats := make([]os.FileInfo, len(dirs))
	for i, dir := range dirs {
		stats[i], _ = os.Stat(dir) // Ignore the error: opening the directory reports it.
		if at := slices.IndexFunc(stats[:i], func(s os.FileInfo) bool { return os.SameFile(s, stats[i]) }); at >= 0 {
			return fmt.Errorf("%s and %s are the same directory; pass each directory once", dirs[at], dir)
		}
	}
	return nil
}
