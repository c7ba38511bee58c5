package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A backup can have acknowledged writes that the remaining replicas lack. A recovery drops them only with --accept-loss
// (design/shards.md#recovery).

var errNewerSource = errors.New("the recovery would drop writes that another source has, and nothing was changed; " +
	"use that source, or give up those writes with --accept-loss")

// configuredArchiveWait limits how long a recovery reads an archive that only the configuration file names.
const configuredArchiveWait = 10 * time.Second

const compareAdvice = "note: an archive or a backup may have newer writes; to check that, add --compare SOURCE --dry-run"

type groupEnds = map[raft.GroupID]wire.Position

// readCompared returns the last entries in the source of --compare, or else in the configured archive. ends is nil if there
// is no such source, or after a warning. conf may be nil, and group is 0 for all groups.
func (f recoverFlags) readCompared(ctx context.Context, conf *config.Config, cluster raft.ClusterID, group raft.GroupID) (location string, ends groupEnds, _ error) {
	if location = f.compare; location == "" {
		if conf == nil || conf.Archive.Directory == "" {
			return "", nil, nil
		}
		if location = conf.Archive.Directory; !filepath.IsAbs(location) {
			location = filepath.Join(filepath.Dir(conf.Path()), location)
		}
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, configuredArchiveWait)
		defer cancel()
	}
	location = archive.Expand(location, cluster)
	var read groupEnds
	var progress byteCounter
	done := make(chan error, 1)
	go func(location string) { // The archive may be on a lost machine, and a hung mount ignores ctx.
		source, err := openSource(location, "")
		source.At.Group, source.At.Partial = group, true
		if err == nil {
			read, err = source.Ends(ctx, cluster, &progress)
		}
		done <- err
	}(location)
	if err := awaitComparison(ctx, location, &progress, done); err != nil {
		return "", nil, f.failComparison(fmt.Errorf("cannot compare with the backup or archive: %w", err))
	}
	return location, read, nil
}

// givesUpWrites reports whether the user has chosen data that may be older than another source.
func (f recoverFlags) givesUpWrites() bool { return f.acceptLoss || f.empty || f.until != "" }

// failComparison returns the error of a comparison, or only warns if the user has accepted a loss.
func (f recoverFlags) failComparison(err error) error {
	switch {
	case f.compare != "" && !f.acceptLoss:
		return fmt.Errorf("%w; nothing was changed: correct --compare, or recover without a comparison with --accept-loss", err)
	case !f.givesUpWrites():
		return fmt.Errorf("%w; nothing was changed, because the archive in the configuration may have newer writes: name it "+
			"or a backup with --compare, which has no time limit, or recover without a comparison with --accept-loss", err)
	}
	fmt.Fprintln(stderr, "warning:", err)
	return nil
}

// awaitComparison returns the result from done. Until then, it prints how much of the source has been read.
func awaitComparison(ctx context.Context, location string, progress *byteCounter, done <-chan error) error {
	for ticks := time.Tick(progressInterval); ; {
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-ticks:
			if read := progress.Load(); read > 0 {
				fmt.Fprintf(stderr, "comparing with %s: read %s\n", location, units.FormatRoundedSize(read))
			} else { // An archive delivers nothing until it has verified its objects.
				fmt.Fprintf(stderr, "comparing with %s: still opening and verifying it\n", location)
			}
		}
	}
}

// byteCounter counts the bytes that are written to it.
type byteCounter struct{ atomic.Int64 }

// Write implements io.Writer.
func (c *byteCounter) Write(p []byte) (int, error) {
	c.Add(int64(len(p)))
	return len(p), nil
}

func describeEnd(p wire.Position) string {
	if p.Index == 0 {
		return "no entry"
	}
	return fmt.Sprintf("entry %d of term %d", p.Index, p.Term)
}

// compareShardSources fails if another source is newer than the data that a shard will get.
func (f recoverFlags) compareShardSources(ctx context.Context, conf *config.Config, r client.Recovery) error {
	location, ends, err := f.readCompared(ctx, conf, conf.Cluster, r.Old)
	if err == nil && location != "" && ends[r.Old].Index == 0 {
		err = f.failComparison(fmt.Errorf("cannot compare with %s, which lacks the shard's current group", location))
	}
	if err != nil {
		return err
	}
	command := fmt.Sprintf("oarlock recover %s --group %d", shell.Word(conf.Path()), r.Old)
	verdict, isNewer := f.judgeShardSources(admin.SourcesOf(r), location, ends[r.Old], command)
	fmt.Fprintln(stderr, verdict)
	if isNewer && !f.givesUpWrites() {
		return errNewerSource
	}
	return nil
}

// judgeShardSources returns the result of the comparison. stored is the last entry at location, or zero.
func (f recoverFlags) judgeShardSources(s admin.RecoverySources, location string, stored wire.Position, command string) (verdict string, isNewer bool) {
	var name, end, flag string
	switch {
	case s.BackedUp > max(s.Chosen.Index, s.Copy.Index, stored.Index):
		name, end, flag = "the last reported backup or archive", fmt.Sprint("entry ", s.BackedUp), "--from-backup SOURCE"
	case s.Chosen.Before(stored) && s.Copy.Before(stored):
		name, end, flag = location, describeEnd(stored), "--from-backup "+shell.Word(location)
	case s.Chosen.Before(s.Copy):
		name, end, flag = fmt.Sprint("the copy on server ", s.CopyServer), describeEnd(s.Copy), fmt.Sprint("--use ", s.CopyServer)
	case stored.Index != 0:
		return fmt.Sprintf("%s is not newer than the chosen data: it ends at %s", location, describeEnd(stored)), false
	case f.fromBackup != "" && s.CopyServer != 0:
		return fmt.Sprintf("the copy on server %d is not newer than the chosen data: it ends at %s", s.CopyServer, describeEnd(s.Copy)), false
	default:
		return compareAdvice, false
	}
	if s.Chosen.Index == 0 {
		return fmt.Sprintf("warning: %s ends at %s, and may be newer than the chosen data; to use it, run:\n  %s %s", name, end, command, flag), true
	}
	return fmt.Sprintf("warning: %s is newer: it ends at %s, and the chosen data at %s; to keep those writes, run instead:\n  %s %s",
		name, end, describeEnd(s.Chosen), command, flag), true
}

// compareDirectories fails if a backup is newer than the data directories for any group. path is the
// configuration file, which need not exist. If the backup should replace the recovered file, instead says how.
func (f recoverFlags) compareDirectories(ctx context.Context, path string, r *offline.Recovery) (instead string, _ error) {
	var conf *config.Config
	if f.compare == "" {
		conf, _ = config.Load(path) // A recovery needs no configuration, and compareAdvice says that nothing was compared.
	}
	location, ends, err := f.readCompared(ctx, conf, r.Cluster, f.group.id)
	if ends == nil {
		if f.outputFile != "" && err == nil {
			fmt.Fprintln(stderr, compareAdvice)
		}
		return "", err
	}
	var newer []raft.GroupID
	older := 0
	for _, c := range r.Choices {
		s := cmp.Or(c.Source, &offline.Stopped{})
		own, stored := wire.Position{Term: s.LastTerm, Index: s.Last}, ends[c.Group]
		delete(ends, c.Group)
		if own.Before(stored) {
			newer = append(newer, c.Group)
			fmt.Fprintf(stderr, "warning: %s is newer for group %d: it ends at %s, and the directories at %s\n",
				location, c.Group, describeEnd(stored), describeEnd(own))
		} else if stored.Before(own) {
			older++
		}
	}
	hasMoreGroups := len(ends) > 0 && f.group.id == 0
	if hasMoreGroups {
		fmt.Fprintf(stderr, "warning: only %s has the groups %s\n", location, wire.NameGroups(slices.Sorted(maps.Keys(ends))))
	}
	switch {
	case len(newer) == 0:
		fmt.Fprintf(stderr, "%s is not newer than the selected logs\n", location)
	case r.IsShard():
		instead = fmt.Sprintf("to keep those writes, run instead:\n  oarlock recover CONFIG --group %d --from-backup %s\n", newer[0], shell.Word(location))
	case older == 0:
		instead = fmt.Sprintf("to keep those writes, restore that source instead:\n  %s\n", restoreAdvice(r, location, false))
	default:
		fmt.Fprintf(stderr, "the directories are newer for %d other groups\n", older)
		for _, group := range newer {
			if group != catalog.Group { // The catalog cannot be rolled back, and has no writes of the application.
				fmt.Fprintf(stderr, "after you have restored the recovered file, and before clients start, run: "+
					"oarlock rollback CONFIG %s --group %d --other-cluster\n", shell.Word(location), group)
			}
		}
	}
	fmt.Fprint(stderr, instead)
	if (len(newer) > 0 || hasMoreGroups) && !f.acceptLoss {
		return "", errNewerSource
	}
	return instead, nil
}
