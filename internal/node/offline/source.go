package offline

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Source is one state in a backup file or in an archive. Restores, rollbacks and recoveries all read through it.
type Source struct {
	Path    string        // the backup file; ignored if Archive is set
	Archive archive.Store // nil for a file
	At      archive.Point // a file is always read whole, so only Index and Time apply to it
}

// SourceAt returns the source for a backup file, or for the directory of an archive.
func SourceAt(path string, at archive.Point) Source {
	if archive.IsDirectory(path) {
		return Source{Archive: archive.Directory(path), At: at}
	}
	return Source{Path: path, At: at}
}

// String returns the location, for messages.
func (s Source) String() string {
	if s.Archive != nil {
		return s.Archive.String()
	}
	return s.Path
}

// Until returns where the caller must stop in the backup that it receives. That of an archive already ends there.
func (s Source) Until() (raft.Index, time.Time) {
	if s.Archive != nil {
		return 0, time.Time{}
	}
	return s.At.Index, s.At.Time
}

// Stream passes the backup to a function that reads it once.
func (s Source) Stream(ctx context.Context, use func(io.Reader) error) error {
	if s.Archive != nil {
		return archive.Read(ctx, s.Archive, s.At, use)
	}
	return backup.WithFile(s.Path, use)
}

// DescribeArchive returns the cluster of an archive, and about the time of the chosen state. That is zero if it is unknown.
func (s Source) DescribeArchive(ctx context.Context) (raft.ClusterID, time.Time, error) {
	info, err := archive.Describe(ctx, s.Archive)
	if err != nil || !s.At.Time.IsZero() || s.At.Index != 0 || len(info.Ranges) == 0 {
		return info.Cluster, s.At.Time, err
	}
	return info.Cluster, info.Ranges[len(info.Ranges)-1].To, nil
}

// Ends reads the whole source, and returns the last entry of each group. It fails for a source of another cluster.
// It copies what it has read to progress.
func (s Source) Ends(ctx context.Context, cluster raft.ClusterID, progress io.Writer) (map[raft.GroupID]wire.Position, error) {
	ends := make(map[raft.GroupID]wire.Position)
	return ends, s.Stream(ctx, func(from io.Reader) error {
		set, err := backup.NewSetReader(io.TeeReader(from, progress))
		if err != nil {
			return err
		}
		for {
			part, err := set.Next()
			if errors.Is(err, io.EOF) {
				return nil
			} else if err != nil {
				return err
			}
			info := part.Info()
			if info.Cluster != cluster {
				return fmt.Errorf("it belongs to cluster %s, not %s", info.Cluster, cluster)
			}
			if ends[info.Snapshot.Group], err = endOf(part); err != nil {
				return err
			}
		}
	})
}

func endOf(part *backup.Reader) (wire.Position, error) {
	end := wire.Position{Term: part.Info().Snapshot.Term, Index: part.Info().Snapshot.Index}
	for {
		b, err := part.Next()
		if errors.Is(err, io.EOF) {
			return end, nil
		} else if err != nil {
			return end, err
		}
		end = wire.Position{Term: b.Term(), Index: b.Next() - 1}
	}
}

// WithParts passes the backup to a function that reads it several times. It first copies an archive's state into the
// scratch directory, because the archive's retention could delete that state in between.
func (s Source) WithParts(ctx context.Context, scratch string, use func(*backup.Parts) error) error {
	if s.Archive == nil {
		return backup.WithParts(s.Path, use)
	}
	file, err := NewScratchFile(scratch)
	if err != nil {
		return err
	}
	defer file.Close() //nolint:errcheck // An error here must not hide a completed rollback.
	buffered := bufio.NewWriterSize(file, 256<<10)
	info, err := archive.Export(ctx, s.Archive, s.At, buffered)
	if failed := buffered.Flush(); failed != nil { // Flush repeats the error of an earlier write
		return fmt.Errorf("%w: choose another scratch directory", failed)
	}
	if err != nil {
		return err
	}
	parts, err := backup.OpenParts(file, info.Bytes)
	if err != nil {
		return err
	}
	return use(parts)
}

// WithGroup calls use with a backup that has the data for one group of a running cluster, whose catalog is state. In an
// archive it looks for a shard by name, because the shard may have had another group at that time.
func (s Source) WithGroup(ctx context.Context, state *catalog.State, group raft.GroupID, scratch string, use func(*backup.Parts) error) error {
	byName, byID, record := s, s, state.Record(group)
	byID.At.Group = group
	if record == nil {
		record = state.RecoveryOf(group)
	} else if record.Phase == catalog.Recovering {
		byID.At.Group = record.Seed.From
	}
	if record == nil || s.At.Index != 0 {
		return byID.WithParts(ctx, scratch, use)
	}
	byName.At.Partial = false
	byName.At.Omit = func(set string, shard int) bool { return set != record.Set || shard != record.Shard }
	err := byName.WithParts(ctx, scratch, use)
	if errors.Is(err, archive.ErrEndsEarly) && s.At.Partial { // The shard has a state, so Partial cannot leave it out.
		byName.At.Partial = true
		err = byName.WithParts(ctx, scratch, use)
	}
	if errors.Is(err, archive.ErrUnreachable) || errors.Is(err, archive.ErrEmpty) { // The group may have the state, although the catalog lacks it.
		return byID.WithParts(ctx, scratch, use)
	}
	return err
}

// Verify reads a whole file. An archive is verified while it is copied.
func (s Source) Verify() error {
	if s.Archive != nil {
		return nil
	}
	if stat, err := os.Stat(s.Path); err == nil && !stat.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file: the backup must be read twice, so save it to a regular file first", s.Path)
	}
	_, err := backup.CheckFile(s.Path)
	return err
}
