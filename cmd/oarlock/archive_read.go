package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/s3store"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/text/units"
)

// isArchive reports whether location names an archive rather than a backup file.
func isArchive(location string) bool {
	return strings.Contains(location, "://") || location != stdioName && archive.IsDirectory(location) || hasPlaceholder(location)
}

const clusterPlaceholder = "{cluster}"

func hasPlaceholder(location string) bool {
	if !strings.Contains(location, clusterPlaceholder) {
		return false
	}
	_, err := os.Stat(location)
	return err != nil
}

// placeholderError tells the user to replace {cluster} with the archived cluster's id. The configuration cannot supply
// that id, because a restored cluster has a new id.
func placeholderError(location string) error {
	advice := "replace " + clusterPlaceholder + " by the id of the cluster that was archived"
	if found, _ := filepath.Glob(strings.ReplaceAll(location, clusterPlaceholder, "*")); len(found) > 0 {
		advice += "; found: " + strings.Join(found[:min(len(found), 10)], ", ")
	}
	return withCode(exitUsage, errors.New(advice))
}

// openStore returns the archive store at a location. It makes no network request.
func openStore(location string) (archive.Store, error) {
	switch {
	case strings.HasPrefix(location, s3store.Scheme):
		store, err := s3store.Open(location, os.Getenv)
		return store, withCode(exitUsage, err)
	case strings.Contains(location, "://") || location == stdioName || location == "":
		// Leave the location out of the message: a URL can contain a password.
		return nil, withCode(exitUsage, errors.New("an archive is a directory or s3://BUCKET/PREFIX"))
	case isFile(location):
		return nil, withCode(exitUsage, fmt.Errorf("%s is a file, but an archive is a directory or s3://BUCKET/PREFIX", location))
	}
	return archive.Directory(location), nil
}

// openPoint returns the store at a location, and the point that the value of --until selects.
func openPoint(location string, o config.RestoreOptions) (archive.Store, archive.Point, error) {
	if hasPlaceholder(location) {
		return nil, archive.Point{}, placeholderError(location)
	}
	store, err := openStore(location)
	return store, archive.Point{Index: o.Until, Time: o.UntilTime, Partial: o.Partial, Warn: warnOfArchive, Skipped: func(err error) {
		fmt.Fprintf(stderr, "warning: used other objects instead of %v\n", err)
	}}, err
}

func warnOfArchive(message string) { fmt.Fprintf(stderr, "warning: %s\n", message) }

// openSource returns the state of a backup file or an archive that the value of --until selects. It reads nothing.
func openSource(location, until string) (offline.Source, error) {
	o, err := parseUntil(until)
	source := offline.Source{Path: location, At: archive.Point{Index: o.Until, Time: o.UntilTime}}
	if err == nil && isArchive(location) {
		source.Archive, source.At, err = openPoint(location, o)
	}
	return source, err
}

// exportArchive writes one state of an archive to a backup file, or to standard output.
func exportArchive(ctx context.Context, path string, f backupFlags) error {
	ctx, stop := signalContext(ctx)
	defer stop()
	store, at, _, err := f.openArchive(ctx, f.archive)
	if err != nil {
		return err
	}
	var info backup.Info
	write := func(to io.Writer) (err error) {
		info, err = archive.Export(ctx, store, at, to)
		return err
	}
	if path == stdioName {
		out := bufio.NewWriter(dataOut)
		err = write(out)
		err = errors.Join(err, out.Flush())
	} else {
		err = service.CreateAs(service.ExportOwner(f.archive, path), path, func() error { return createBackupFile(path, f.force, write) }, f.archive)
	}
	if err != nil {
		return withPartialAdvice(err)
	}
	if len(info.Parts) > 0 {
		printMissing(stderr, info.Missing)
		fmt.Fprintf(stderr, "wrote %s, the oldest as of %s: %s\n", countGroups(info), formatExactTime(oldestMoment(info)), units.FormatRoundedSize(info.Bytes))
		return printJSONIf(f.json, backupObject(info, false))
	}
	fmt.Fprintf(stderr, "wrote the state after entry %d, as of %s: %s\n", info.Last, formatExactTime(info.Taken), units.FormatRoundedSize(info.Bytes))
	return printJSONIf(f.json, backupObject(info, false))
}

// describeArchive prints what an archive can restore. With --until, it describes that one state as a backup.
func describeArchive(ctx context.Context, location string, f backupFlags) error {
	store, at, loadSets, err := f.openArchive(ctx, location)
	if err != nil {
		return err
	}
	if f.until != "" {
		info, err := archive.Export(ctx, store, at, io.Discard)
		if err != nil {
			return withPartialAdvice(err)
		}
		if err := f.print(info); err != nil || len(info.Parts) > 0 {
			return err
		}
		return f.checkForShards(ctx, store, at)
	}
	describe := archive.Describe
	if f.check {
		describe = archive.Check
	}
	info, err := describe(ctx, store)
	if info.Objects == 0 {
		return withFolders(ctx, store, err)
	}
	loadAt := func(at time.Time) ([]backup.ShardSet, error) { return readArchivedSets(ctx, store, at) }
	switch err = errors.Join(f.showArchive(info, loadSets, loadAt, f.check && err == nil), err); {
	case err != nil:
		return err
	case info.Warning != "":
		return f.judgeLack(fmt.Errorf("the archive may be incomplete: %s", info.Warning))
	case len(info.Others) == 0:
		return f.checkForShards(ctx, store, at)
	}
	return nil
}

// checkForShards is the part of --check that finds out whether a state of an archive with one group lacks its cluster's
// shards. It reads the whole state, because the last entry may be the one that records the catalog.
func (f *backupFlags) checkForShards(ctx context.Context, store archive.Store, at archive.Point) error {
	if !f.check || at.Group != 0 {
		return nil
	}
	var info backup.Info
	err := archive.Read(ctx, store, archive.Point{Index: at.Index, Time: at.Time}, func(from io.Reader) (err error) {
		info, err = backup.Check(from)
		return err
	})
	if err != nil {
		return err
	}
	return f.judgeLack(node.MissingFrom(info))
}

// withFolders adds the folders of a bucket to the error for a location without an archive. With {cluster} in the
// destination, they show the cluster ids.
func withFolders(ctx context.Context, store archive.Store, err error) error {
	if !errors.Is(err, archive.ErrEmpty) {
		return err
	}
	found, listErr := s3store.Folders(ctx, store)
	if len(found) > 0 {
		return fmt.Errorf("%w; found: %s", err, strings.Join(found, ", "))
	}
	return errors.Join(err, listErr)
}

// formatExactTime formats a time with milliseconds, so that the printed start and end of a restorable range are valid
// values for --until.
func formatExactTime(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.999Z07:00") }

func timeInParentheses(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return " (" + formatExactTime(t) + ")"
}
