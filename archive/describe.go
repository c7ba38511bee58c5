package archive

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/raft"
)

// Info describes an archive.
type Info struct {
	Cluster raft.ClusterID
	Group   raft.GroupID
	// Application and Version name the program of the newest full backup, as in backup.Info.
	Application, Version string
	// Ranges are the states that can be restored, in ascending order. Between two Ranges is a gap.
	Ranges []Range
	// Untimed lists periods within Ranges that can be restored only by index, for example because a clock was wrong. The
	// ends of each period can be restored by time. The list may lack brief periods.
	Untimed []backup.Period `json:",omitempty" msgpack:",omitempty"`
	// Last is the highest index in the archive. If it is after the last Range, the newest entries follow a gap, and cannot
	// be restored from any full backup.
	Last raft.Index
	// Fulls are the full backups, oldest first.
	Fulls []Full
	// Objects and Bytes are the number and total size of the stored objects.
	Objects int
	Bytes   int64
	// Unreadable has an error for each object that could not be read. The other fields except Last, Objects and Bytes
	// leave out those that are damaged. An object that the store failed to deliver causes no gap.
	Unreadable []error
	// Others describes the additional groups, if the archive has several. The fields above do not include them.
	Others []Info
	// Warning is set by Check if a group ends earlier than the rest of the archive, and the archive does not prove a fault.
	// It covers all groups.
	Warning string `json:",omitempty" msgpack:",omitempty"`
}

// Range is a part of the log in which the state after every entry can be restored.
type Range struct {
	First, Last raft.Index
	// From and To are the first and the last time that can be restored. They are zero if the Range has no times.
	From, To time.Time
}

// Full describes one full backup of an archive.
type Full struct {
	Index raft.Index
	Taken time.Time
	Bytes int64 // the compressed size
}

// Describe returns what an archive can restore. It reads only a few objects, so it does not notice most damage.
func Describe(ctx context.Context, from Store) (Info, error) {
	return describeGroups(ctx, from, false)
}

func (r *reader) describe(ctx context.Context) (Info, error) {
	for {
		info, err := r.tryDescribe(ctx)
		if err == nil {
			return info, nil
		}
		if err := r.skip(ctx, err); err != nil {
			return Info{}, err
		}
	}
}

func (r *reader) tryDescribe(ctx context.Context) (Info, error) {
	lost := maps.Clone(r.unusable)
	maps.DeleteFunc(lost, func(_ string, err error) bool { return isUnavailable(err) })
	c := r.catalog.without(lost)
	info := Info{Cluster: c.owner.cluster, Group: c.owner.group, Last: c.end(), Objects: len(c.all), Unreadable: r.failures}
	for _, o := range c.all {
		info.Bytes += o.bytes
	}
	for _, o := range c.fulls {
		info.Fulls = append(info.Fulls, Full{Index: o.last, Taken: o.to, Bytes: o.bytes})
	}
	if n := len(r.catalog.fulls); n > 0 {
		newest, err := r.describeFull(ctx, r.catalog.fulls[n-1])
		if err != nil {
			return info, err
		}
		info.Application, info.Version = newest.Application, newest.Version
	}
	for _, states := range c.restorable() {
		from, to, err := r.periodOf(ctx, states)
		if err != nil {
			return info, err
		}
		one := Range{First: states.first, Last: states.last, From: from, To: to}
		info.Ranges = append(info.Ranges, one)
		if len(lost) < len(r.unusable) {
			continue // The times of an unavailable object would look unknown.
		}
		untimed, err := r.untimedIn(ctx, one)
		if err != nil {
			return info, err
		}
		info.Untimed = append(info.Untimed, untimed...)
	}
	return info, nil
}

// Check is like Describe, but first verifies every byte of every object, and that all objects belong to one history. If
// objects are unreadable, it returns an error, and an Info that says what can still be restored. It also fails if
// the newest state of a group cannot be restored, or is provably much older than that of the others (see also
// Info.Warning). A gap before the newest full backup is not an error.
func Check(ctx context.Context, from Store) (Info, error) {
	return describeGroups(ctx, from, true)
}

func (r *reader) check(ctx context.Context) (Info, error) {
	c := checker{reader: r, chains: map[raft.Index]uint64{}, verified: map[string]bool{}}
	for listed := (*catalog)(nil); listed != r.catalog; { // each unusable object causes a new catalog
		listed = r.catalog
		if err := c.verifyAll(ctx, listed); err != nil {
			return Info{}, err
		}
	}
	info, err := r.describe(ctx)
	switch {
	case err != nil:
		return info, err
	case len(info.Unreadable) > 0:
		return info, fmt.Errorf("archive: %d of %d objects are unreadable, such as %w", len(info.Unreadable), info.Objects, info.Unreadable[0])
	case len(info.Ranges) == 0 || info.Ranges[len(info.Ranges)-1].Last < info.Last:
		return info, fmt.Errorf("%w; %s", r.unreachableIndex(info.Last), gapAdvice)
	}
	return info, nil
}

const gapAdvice = "if the cluster still runs, start or restart its archiver, which then takes a full backup; " +
	"otherwise put the missing objects back, or restore an earlier state"

type checker struct {
	*reader
	chains   map[raft.Index]uint64 // the chain hashes at the full backups and at the ends of the segments
	verified map[string]bool
}

func (c *checker) verifyAll(ctx context.Context, listed *catalog) error {
	// The full backups come first, so that the segments are compared with them.
	for _, objects := range [][]object{listed.fulls, listed.segments} {
		for _, o := range objects {
			if c.verified[o.name()] {
				continue
			}
			c.verified[o.name()] = true
			if err := c.verify(ctx, o, listed.fulls); err != nil {
				if err := c.skip(ctx, err); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (c *checker) verify(ctx context.Context, o object, fulls []object) (err error) {
	if o.kind == kindFull {
		var info backup.Info
		if info, err = c.verifyFull(ctx, o); err != nil {
			return err
		}
		return c.compare(o.last, info.Snapshot.Chain)
	}
	return c.readSegment(ctx, o, func(p *piece) (err error) {
		if p.start.Index == o.after {
			err = c.compare(o.after, p.start.Chain)
		}
		if p.end.Index == o.last {
			err = errors.Join(err, c.compare(o.last, p.end.Chain))
		}
		for _, full := range fulls {
			if full.last <= p.start.Index || full.last > p.end.Index {
				continue
			}
			for _, b := range p.blocks {
				if entry := b.Clip(full.last, full.last+1); !entry.IsBlank() {
					err = errors.Join(err, c.compare(full.last, entry.ChainAfter()))
				}
			}
		}
		return err
	})
}

func (c *checker) compare(index raft.Index, chain uint64) error {
	if known, ok := c.chains[index]; ok && known != chain {
		return fmt.Errorf("%w: %s holds two different histories, which disagree about entry %d", ErrForeign, c.store, index)
	}
	c.chains[index] = chain
	return nil
}
