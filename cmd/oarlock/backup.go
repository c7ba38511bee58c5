package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// stdioName is the FILE argument that stands for standard output or standard input.
const stdioName = "-"

type backupFlags struct {
	server    uint64
	rate      uint32 // in MiB per second
	history   bool
	fullSpeed bool
	force     bool
	record    bool
	partial   bool
	check     bool
	info      bool
	json      bool
	archive   string
	until     string
	group     groupFlag

	start *backupStart // of the backup that is described; nil if it was not read
}

func newBackup() *cobra.Command {
	var f backupFlags
	c := &cobra.Command{
		Use:   "backup [CONFIG] FILE",
		Short: "Back up a running cluster, or verify a backup",
		Long: "Writes a backup of the running cluster to FILE, or to standard output if FILE is -. The backup contains\n" +
			"every write that was acknowledged before the command began. FILE is created or replaced only after the\n" +
			"backup is complete and durable. Progress is printed on standard error. Without --force, the backup\n" +
			"replaces only an older backup of the same cluster and group.\n\n" +
			"The backup yields to writes, so it can take 16 times as long on a busy cluster. --full-speed turns that off.\n\n" +
			"The servers show the time of the last backup that was written to a file. A backup to standard output counts\n" +
			"only with --record, because the command cannot know whether the output was stored.\n\n" +
			"If the cluster has several groups, FILE holds all of them, each as of its own moment. A group that cannot be\n" +
			"backed up fails the command, unless you pass --partial. So does a state that differs or is in doubt.\n" +
			"With --partial, such a state is written, but does not count as the last good backup.\n\n" +
			"A backup contains all of the cluster's data, unencrypted. Encrypt it with a tool of your choice:\n" +
			"  oarlock backup CONFIG - | age -r RECIPIENT >FILE\n\n" +
			"With --info and --check, FILE can also be an archive: a directory or s3://BUCKET/PREFIX. Each of its\n" +
			"shard sets takes one line, and --group SET/NUMBER shows one shard.\n\n" +
			restoreHelp,
		Args: func(c *cobra.Command, given []string) error {
			if (f.check || f.info || f.archive != "") && len(given) > 1 {
				return exactArgs("FILE")(c, given)
			}
			return configAndFileArgs(c, given)
		},
		RunE: func(c *cobra.Command, given []string) error { return f.run(c, given) },
	}
	c.Flags().Uint64Var(&f.server, "server", 0, "id of the server to take the backup from (default: a follower)")
	c.Flags().BoolVar(&f.history, "history", false, "include the log, so that earlier states can be restored")
	c.Flags().Uint32Var(&f.rate, "max-rate", 0, "read at most this many `MiB` per second (default: no limit)")
	c.Flags().BoolVar(&f.fullSpeed, "full-speed", false, "finish as fast as possible, even if writes slow down")
	c.Flags().BoolVar(&f.force, "force", false, forceBackupHelp)
	c.Flags().BoolVar(&f.record, "record", false, "count a backup to standard output as the last good backup")
	c.Flags().BoolVar(&f.check, "check", false, "verify all of an existing FILE instead of taking a backup; needs no cluster")
	c.Flags().BoolVar(&f.info, "info", false, "describe an existing FILE, without verifying all of it")
	c.Flags().StringVar(&f.archive, "from-archive", "", "write FILE from this `ARCHIVE` instead of from a cluster")
	c.Flags().StringVar(&f.until, "until", "", "read the state as of this log index or time (default: the newest)")
	c.Flags().BoolVar(&f.partial, "partial", false, "leave out groups that cannot be backed up, and accept a state that may be wrong")
	c.Flags().BoolVar(&f.json, "json", false, "describe the backup or archive as JSON")
	f.group.addTo(c, groupFilterHelp)
	c.MarkFlagsMutuallyExclusive("check", "info", "from-archive")
	for _, name := range []string{"server", "history", "max-rate", "full-speed", "record"} {
		c.MarkFlagsMutuallyExclusive("from-archive", name)
	}
	return c
}

func (f *backupFlags) run(c *cobra.Command, given []string) error {
	path, file := configAndFile(c, given)
	reads := f.check || f.info
	if err := refuseNonPath("FILE", file); err != nil {
		return err
	}
	if err := refuseVerb(c, file); err != nil && !reads {
		return err
	}
	switch {
	case !reads && strings.Contains(file, "://"):
		return withCode(exitUsage, errors.New("a backup is written to a local file, or to standard output with -; "+
			"to keep backups in a bucket, use `oarlock archive`"))
	case !reads && f.json && file == stdioName:
		return withCode(exitUsage, errors.New("--json and the backup cannot share standard output; name a file"))
	case f.archive != "":
		return exportArchive(c.Context(), file, *f)
	case reads && isArchive(file):
		return describeArchive(c.Context(), file, *f)
	case reads:
		return describeBackup(file, *f)
	case f.until != "":
		return withCode(exitUsage, errors.New("--until needs --from-archive, --info or --check"))
	}
	if err := prepareTarget(c, path); err != nil {
		return err
	}
	return takeBackup(c.Context(), path, file, *f)
}

// takeBackup writes a backup to a file, or to standard output.
func takeBackup(ctx context.Context, configPath, path string, f backupFlags) (err error) {
	// --server can save a minority's history.
	conf, err := target{path: configPath, observes: f.server != 0, server: raft.ServerID(f.server)}.load(ctx)
	if err != nil {
		return err
	}
	c, err := newAdminClient(conf, f.group.id)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	ctx, stop := signalContext(ctx)
	defer stop()
	if !signal.Ignored(syscall.SIGHUP) { // under nohup, SIGHUP must stay ignored
		var stopHangups context.CancelFunc
		ctx, stopHangups = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stopHangups()
	}
	progress := &backupProgress{next: time.Now().Add(progressInterval)}
	o := client.BackupOptions{
		Server: raft.ServerID(f.server), History: f.history, BytesPerSecondMax: int64(f.rate) << 20, Progress: progress.show,
		FullSpeed: f.fullSpeed, Force: f.force, Notice: func(message string) { fmt.Fprintln(stderr, message) },
		Partial: f.partial,
	}
	var info backup.Info
	if path == stdioName {
		info, err = backupToOutput(ctx, c, o, f.record)
	} else {
		err = service.Create(conf, path, func() (err error) {
			info, err = c.BackupFile(ctx, path, o)
			return err
		})
	}
	if err != nil {
		return withPartialAdvice(withForceAdvice(err))
	}
	if len(info.Parts) > 0 {
		printMissing(stderr, info.Missing)
		fmt.Fprintf(stderr, "backed up %s: %s\n", countGroups(info), units.FormatRoundedSize(info.Bytes))
		return printJSONIf(f.json, backupObject(info, false))
	}
	what := "everything"
	if f.group.id != 0 {
		what = fmt.Sprintf("group %d", f.group.id)
	}
	fmt.Fprintf(stderr, "backed up %s up to entry %d, from server %d: %s\n",
		what, info.Last, info.Server, units.FormatRoundedSize(info.Bytes))
	return printJSONIf(f.json, backupObject(info, false))
}

func backupToOutput(ctx context.Context, c *client.Client, o client.BackupOptions, record bool) (backup.Info, error) {
	out := bufio.NewWriter(dataOut)
	info, err := c.Backup(ctx, out, o)
	if err = errors.Join(err, out.Flush()); err != nil || !record {
		return info, err
	}
	if err := c.RecordBackup(ctx, info); err != nil {
		return info, withCode(exitNoResult, fmt.Errorf("the backup is complete, but the servers will not show it as the last good backup: %w", err))
	}
	return info, nil
}

const forceBackupHelp = "overwrite the file even if it is not an older backup of the same cluster and group"

// createBackupFile writes a backup file. force is the command's --force flag, which allows overwriting any existing file.
func createBackupFile(path string, force bool, write func(to io.Writer) error) error {
	if force {
		return backup.ReplaceFile(path, write)
	}
	return withForceAdvice(backup.CreateFile(path, write))
}

func withForceAdvice(err error) error {
	if errors.Is(err, backup.ErrExists) {
		return fmt.Errorf("%w, or overwrite the file with --force", err)
	}
	return err
}

// progressInterval is the minimum time between two progress lines.
const progressInterval = 2 * time.Second

type backupProgress struct{ next time.Time }

func (p *backupProgress) show(done, total int64) {
	if now := time.Now(); now.After(p.next) {
		p.next = now.Add(progressInterval)
		fmt.Fprintf(stderr, "%s of about %s\n", units.FormatRoundedSize(done), units.FormatRoundedSize(total))
	}
}

// readInfo returns the metadata of a backup. If until selects a state, it describes a restore of that state. If it
// verifies the backup, it also sets f.start.
func (f *backupFlags) readInfo(path string, until config.RestoreOptions) (info backup.Info, err error) {
	previews := f.until != "" && !f.group.isSet()
	read := func(from io.Reader) (err error) {
		if previews {
			info, err = node.PreviewRestore(from, node.RestoreOptions{Until: until.Until, UntilTime: until.UntilTime, Partial: f.partial})
			return withPartialAdvice(err)
		}
		set, err := backup.NewSetReader(from)
		if err != nil {
			return err
		}
		if f.check {
			f.start = new(backupStart)
			err = f.start.read(set)
		}
		for err == nil && (f.check || set.IsSet()) { // read through all groups, because a set's list of groups is at its end
			_, err = set.Next()
		}
		info = set.Info()
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	}
	switch {
	case path == stdioName:
		err = read(bufio.NewReader(os.Stdin))
	case f.check || previews || !isRegular(path):
		err = backup.WithFile(path, read)
	default:
		err = backup.WithParts(path, func(parts *backup.Parts) error {
			info = parts.Info
			return nil
		})
	}
	return info, err
}

// describeBackup prints the metadata of a backup. With --check, it first verifies the whole file.
func describeBackup(path string, f backupFlags) error {
	until, err := parseUntil(f.until)
	if err != nil {
		return err
	}
	info, err := f.readInfo(path, until)
	if err != nil {
		return err
	}
	if f.start == nil && path != stdioName && isRegular(path) {
		f.start = readBackupStart(path, f.check)
	}
	info.LacksShards = info.LacksShards || f.start != nil && f.start.lacksShards
	if f.start != nil && f.start.err != nil {
		fmt.Fprintf(stderr, "warning: cannot read the backup's level of rules: %v\n", f.start.err)
	}
	nameShardsOf(info.Shards)
	if !f.group.isSet() {
		if err := f.print(info); err != nil {
			return err
		}
		return f.judgeLack(node.MissingFrom(info))
	}
	if f.group.shard != "" {
		if err := f.group.findIn(info.Shards); err != nil {
			return fmt.Errorf("%w; for a backup of one group, leave out --group", err)
		}
	}
	for _, part := range info.Groups() {
		if part.Snapshot.Group != f.group.id {
			continue
		}
		if f.until != "" {
			if part.Last, err = admin.ChooseEntry(part, until.Until, until.UntilTime); err != nil {
				return err
			}
		}
		return f.print(part)
	}
	return fmt.Errorf("%s does not hold group %d", path, f.group.id)
}

func (f *backupFlags) print(info backup.Info) error {
	if !f.json {
		if f.start != nil {
			defer f.start.printLevel()
		}
		return printBackup(info, f.check)
	}
	view := backupObject(info, f.check)
	if f.start != nil && f.start.isCertain() {
		view["level"] = f.start.level
	}
	return printJSON(view)
}

// judgeLack fails --check for an intact backup or archive that lacks something, unless --partial accepts that. lack may be nil.
func (f *backupFlags) judgeLack(lack error) error {
	switch {
	case lack == nil:
	case f.check && !f.partial:
		return withCode(exitNoResult, fmt.Errorf("%w; the rest is intact: to accept that, pass --partial", lack))
	default:
		fmt.Fprintf(stderr, "warning: %v; a restore needs --partial\n", lack)
	}
	return nil
}

// backupStart is what the beginning of a backup's first group shows.
type backupStart struct {
	level       uint64 // only a lower bound unless complete is set
	complete    bool
	lacksShards bool
	err         error
}

// readBackupStart reads only the start of a large file, unless whole is set.
func readBackupStart(path string, whole bool) *backupStart {
	var found backupStart
	start := io.LimitedReader{N: 4 * wire.AppliedBytesMax}
	if whole {
		start.N = math.MaxInt64
	}
	err := backup.WithFile(path, func(from io.Reader) error {
		start.R = from
		set, err := backup.NewSetReader(&start)
		if err != nil {
			return err
		}
		return found.read(set)
	})
	if err != nil && !errors.Is(err, io.EOF) && start.N > 0 {
		found.err = err
	}
	return &found
}

// read fills in s from the first group of a set, apart from the catalog, and returns the errors of reading. An entry that it
// cannot decode only sets s.err, because the backup is still intact.
func (s *backupStart) read(set *backup.SetReader) error {
	r, err := set.Next()
	if err == nil && set.IsSet() && r.Info().Snapshot.Group == wire.CatalogGroup { // Its level can be lower than the others'.
		r, err = set.Next()
	}
	if err != nil {
		return err
	}
	var needs wire.ReplayNeeds
	head, err := io.ReadAll(io.LimitReader(r, wire.AppliedBytesMax))
	for needs.Start(head); err == nil && s.err == nil && r.Info().Last > r.Info().Snapshot.Index; {
		var block raft.Block
		if block, err = r.Next(); err == nil {
			s.err = needs.Add(block)
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	s.level, s.complete, s.lacksShards = needs.ActiveLevel(), err == nil, set.Info().LacksShards
	return err
}

// isCertain reports whether the unread part of the backup cannot raise the level.
func (s *backupStart) isCertain() bool {
	return s.err == nil && (s.complete || s.level == wire.LevelMax)
}

// printLevel prints nothing if the level could not be read.
func (s *backupStart) printLevel() {
	switch {
	case s.isCertain():
		fmt.Fprintf(stdout, "the backup has level %d of oarlock's rules\n", s.level)
	case s.err == nil:
		fmt.Fprintf(stdout, "the backup has at least level %d of oarlock's rules\n", s.level)
	}
}

// printBackup prints the metadata of a backup. whole is true if the entire backup was verified.
func printBackup(info backup.Info, whole bool) error {
	if len(info.Parts) > 0 {
		return printBackupSet(info, whole)
	}
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "cluster\t%s\n", info.Cluster)
	if group := info.Snapshot.Group; group > raft.DefaultGroup {
		fmt.Fprintf(w, "group\t%d\n", group)
	}
	fmt.Fprintf(w, "taken\t%s from server %d\n", info.Taken.Format(time.RFC3339), info.Server)
	if info.Application != "" {
		fmt.Fprintf(w, "application\t%s\n", describeApplication(info.Application, info.Version))
	} else if info.Unnamed {
		fmt.Fprintln(w, "application\thas no name")
	}
	var members []string
	for _, m := range info.Snapshot.Membership.Voters {
		members = append(members, fmt.Sprintf("%d at %s", m.ID, quoteKey([]byte(m.Address))))
	}
	fmt.Fprintf(w, "voters\t%s\n", strings.Join(members, ", "))
	if info.Last > info.Snapshot.Index {
		fmt.Fprintf(w, "entries\t%d to %d: the state at any of them can be restored\n", info.Snapshot.Index, info.Last)
		for _, period := range info.Periods() {
			fmt.Fprintf(w, "times\t%s\n", period)
		}
	} else {
		fmt.Fprintf(w, "entry\t%d\n", info.Last)
	}
	fmt.Fprintf(w, "state\t%s\n", units.FormatRoundedSize(info.Snapshot.Size))
	if whole {
		fmt.Fprintf(w, "verified\t%s, all checksums match\n", units.FormatRoundedSize(info.Bytes))
	}
	return w.Flush()
}
