package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Point selects one state of an archive. The zero value selects the newest one.
type Point struct {
	// Index selects the state after this log entry.
	Index raft.Index
	// Time, if not zero, is used instead of Index. See backup.Info.IndexAt for which writes the selected state includes.
	Time time.Time
	// Skipped, if not nil, is called for each unreadable object if the state could be exported from other objects instead.
	Skipped func(error)
	// Group selects one group. If it is 0 and the archive has several, the result is a backup set. Index must then be 0.
	Group raft.GroupID
	// Partial lets a backup set omit additional groups that lack the requested state, for example because they were created
	// later. Without Partial, such a group causes an error that also matches backup.ErrMissing. Only the shards that were
	// active in the catalog at this Point belong in the set, so a shard created later does not count as missing.
	//
	// Partial also accepts the newest state of a group that ends early, in place of ErrEndsEarly.
	Partial bool
	// Omit, if not nil, chooses shards that a backup set leaves out, so that their objects are not read. The set lists them
	// as missing. With an empty name, it decides for the application's additional groups.
	Omit func(set string, shard int) bool
	// Set, if not empty, names a shard set that may have been deleted. A backup set then has the last archived catalog with
	// that set, if there is one, and the newest state of each shard. It is ignored with Index, Time or Group.
	Set string
	// SetID, if not 0, chooses among the sets that have had the name Set. The export fails if none has that id.
	SetID raft.GroupID
	// Deleted, if not nil, is called if Set chooses a deleted set, with about the last time at which the catalog has it.
	Deleted func(id raft.GroupID, last time.Time)
	// Replaced, if not nil, is called if Set chooses the newest catalog's set without SetID, although a deleted set had that
	// name. It receives what Deleted would for the last such set.
	Replaced func(id raft.GroupID, last time.Time)
	// Warn, if not nil, is called before the first byte is written, for example if Partial has accepted an early end.
	Warn func(message string)
}

// Export writes an ordinary backup that ends at the given point: a full backup and the entries after it. It reads and
// verifies the necessary objects before it writes the first byte, and then reads them again. If a full backup is
// damaged, it uses an older one from which the log continues. An archiver may be running meanwhile.
//
// If the requested state cannot be restored, the error matches ErrUnreachable. Export never substitutes another state.
// If the store keeps failing to deliver a necessary object, the error does not match ErrUnreachable, and Point.Partial
// does not apply. After an error, discard the output.
//
// For a time in the last 35 seconds, Export may wait that long for the archiver's next object of each group, if the
// archive has shards.
func Export(ctx context.Context, from Store, at Point, to io.Writer) (backup.Info, error) {
	l, err := listAll(ctx, from)
	if err != nil {
		return backup.Info{}, err
	}
	var group raft.GroupID
	switch groups := l.additionalGroups(); {
	case at.Group == 0 && len(groups) > 0:
		return exportSet(ctx, l, at, to)
	case slices.Contains(groups, at.Group):
		group = at.Group
	}
	e, err := prepareExport(ctx, l, group, at)
	if err == nil {
		err = refuseEarlyEnds(ctx, l, at, nil, group)
	}
	if err != nil {
		return backup.Info{}, err
	}
	return e.write(ctx, to)
}

// export describes a backup of one group that has been verified and is ready to be written.
type export struct {
	reader *reader
	at     Point
	base   object
	info   backup.Info
}

// prepareExport verifies the objects for one group. It renews l while it waits for an archiver, so that the other idle
// groups need no listings of their own.
func prepareExport(ctx context.Context, l *listing, group raft.GroupID, at Point) (*export, error) {
	for {
		e, err := prepareListed(ctx, l, group, at)
		var refusal *backup.TimeError
		if !errors.As(err, &refusal) || !expectsObject(ctx, l, e.reader.catalog, refusal) {
			return e, err
		}
		if !clock.Sleep(ctx, relistPause) {
			return nil, context.Cause(ctx)
		}
		renewed, err := listAll(ctx, l.store)
		if err != nil {
			return nil, err
		}
		*l = *renewed
	}
}

const (
	relistPause = 2 * time.Second
	// idleSlack is how much later than its period an idle group's object may appear.
	idleSlack = 5 * time.Second
)

// expectsObject reports whether a past time was refused only because the group's next object was not due yet when l was
// listed. An archiver keeps reading an idle group, but rarely stores that nothing has happened.
//
// An archive without shards gets no wait. The archiver may not have noticed the cluster's first shards yet, and the wait would
// then end with a backup that lacks them.
func expectsObject(ctx context.Context, l *listing, group *catalog, refusal *backup.TimeError) bool {
	if !refusal.After.IsZero() || refusal.Asked.After(time.Now()) || !l.hasCatalogMarker() {
		return false
	}
	period := idleIntervals * DefaultInterval
	if group.owner.group > wire.CatalogGroup {
		period = shardIdleIntervals * DefaultInterval
	}
	// Count from the newest object, because a new group may have objects but no time that can be restored yet. The asked time
	// is the limit, so that a clock that was ahead cannot prolong the wait.
	var newest time.Time
	for _, o := range group.all {
		if o.to.After(newest) {
			newest = o.to
		}
	}
	if newest.After(refusal.Asked) {
		newest = refusal.Asked
	}
	due := newest.Add(period + idleSlack)
	deadline, limited := ctx.Deadline()
	return l.began.Before(due) && (!limited || deadline.After(due.Add(idleSlack)))
}

func prepareListed(ctx context.Context, l *listing, group raft.GroupID, at Point) (e *export, err error) {
	e = &export{at: at}
	if e.reader, err = openReader(l, group); err != nil {
		return nil, err
	}
	if held := e.reader.catalog.owner.group; at.Group != 0 && at.Group != held {
		return nil, fmt.Errorf("%w: %s does not hold group %d; it belongs to group %d", ErrUnreachable, l.store, at.Group, held)
	}
	e.base, e.info, err = e.reader.prepare(ctx, at)
	return e, err
}

func (e *export) write(ctx context.Context, to io.Writer) (backup.Info, error) {
	for r := e.reader; ; {
		info, began, err := r.write(ctx, e.base, e.info, to)
		if err != nil && !began && r.skip(ctx, err) == nil { // the full backup has expired and been deleted
			if e.base, e.info, err = r.prepare(ctx, e.at); err != nil {
				return backup.Info{}, err
			}
			continue
		}
		if err == nil && e.at.Skipped != nil {
			for _, failure := range r.failures {
				e.at.Skipped(failure)
			}
		}
		return info, err
	}
}

// Read is like Export, but streams the backup to the callback. It calls the callback only after verifying the objects.
func Read(ctx context.Context, from Store, at Point, use func(io.Reader) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, to := io.Pipe()
	exported := make(chan error, 1)
	go func() {
		_, err := Export(ctx, from, at, to)
		exported <- err
		to.CloseWithError(err)
	}()
	var first [1]byte
	_, err := io.ReadFull(stream, first[:])
	if err == nil {
		err = use(io.MultiReader(strings.NewReader(string(first[:])), stream))
	}
	cancel()
	stream.CloseWithError(context.Canceled)
	if cause := <-exported; err != nil && cause != nil && !errors.Is(cause, context.Canceled) {
		return cause
	}
	return err
}

// reader reads an archive that may be damaged, and that an archiver may be changing.
type reader struct {
	objectReader
	catalog  *catalog
	end      raft.Index       // the archive's highest index when the reader was opened
	unusable map[string]error // why each object could not be read, by object name
	failures []error          // why objects that still exist are unusable
}

func openReader(l *listing, group raft.GroupID) (r *reader, err error) {
	from := l.storeOf(group)
	r = &reader{objectReader: objectReader{store: from}, unusable: map[string]error{}}
	if r.catalog, err = l.catalog(group, nil); err != nil {
		return nil, err
	}
	if len(r.catalog.all) == 0 && group != 0 {
		return nil, fmt.Errorf("%w: %s has no objects of group %d: the group was not archived in time, or its objects were deleted",
			ErrEmpty, l.store, group)
	}
	if len(r.catalog.all) == 0 {
		var other string
		if len(r.catalog.otherFiles) > 0 {
			other = ", but it contains " + r.catalog.describeOthers()
		}
		return nil, fmt.Errorf("%w: %s holds no archive%s; specify the destination that `oarlock archive` writes to", ErrEmpty, from, other)
	}
	r.end = r.catalog.end()
	return r, nil
}

// skip marks the object that err names as unusable. If it is gone, skip lists the archive again to find a replacement.
// It returns err itself if err names no object or reports a newer format.
func (r *reader) skip(ctx context.Context, err error) error {
	var failure *objectError
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if !errors.As(err, &failure) || errors.Is(err, backup.ErrVersion) {
		return err
	}
	r.unusable[failure.name] = failure
	if !isMissing(failure) {
		r.failures, r.catalog = append(r.failures, failure), r.catalog.without(r.unusable)
		return nil
	}
	listed, err := readCatalog(ctx, r.store, r.unusable)
	if err == nil {
		r.catalog = listed
	}
	return err
}

// prepare finds and verifies the objects for a point. It returns the full backup and the description of the export.
func (r *reader) prepare(ctx context.Context, at Point) (object, backup.Info, error) {
	for {
		base, info, err := r.tryPrepare(ctx, at)
		if err == nil {
			return base, info, nil
		}
		if errors.Is(err, errLogEnds) {
			continue // the new listing shows the gap, so the next attempt reports it
		}
		if err := r.skip(ctx, err); err != nil {
			return base, info, err
		}
	}
}

func (r *reader) tryPrepare(ctx context.Context, at Point) (base object, info backup.Info, err error) {
	index := cmp.Or(at.Index, r.end)
	var times timeTable
	if !at.Time.IsZero() {
		if index, times, err = r.indexAt(ctx, at.Time); err != nil {
			return base, info, err
		}
	}
	base, ok := r.catalog.baseFor(index)
	if !ok {
		return base, info, r.unreachableIndex(index)
	}
	if info, err = r.verifyFull(ctx, base); err != nil {
		return base, info, err
	}
	if info.Revocations, err = r.addRevocations(ctx, info.Revocations); err != nil {
		return base, info, err
	}
	chain := info.Snapshot.Chain
	err = r.readLog(ctx, span{base.last, index}, func(p *piece, blocks []raft.Block) error {
		if blocks[0].Chain() != chain {
			return fmt.Errorf("%w: %s holds two different histories, which meet at entry %d: restore an earlier entry",
				ErrForeign, r.store, blocks[0].First())
		}
		chain = blocks[len(blocks)-1].ChainAfter()
		times.add(p)
		// Record the program that served the last entry. It must be able to execute all the exported entries.
		info.Application, info.Version, info.Unnamed = p.application, p.version, p.application == ""
		return nil
	})
	if err != nil {
		return base, info, err
	}
	// Add the times from the latest segment at this index. An idle group keeps one state through many segments, and the
	// latest shows how long that state lasted.
	if segments := r.catalog.segmentsOf(span{index, index}); at.Time.IsZero() && len(segments) > 0 {
		if err := r.addTimes(ctx, &times, newestOf(segments)); err != nil {
			return base, info, err
		}
	}
	info.Last, info.Moments = index, times.within(span{base.last, index})
	if n := len(info.Moments); !at.Time.IsZero() {
		info.Taken = at.Time.UTC()
	} else if n > 0 {
		last := info.Moments[n-1]
		info.Taken = slices.MaxFunc([]time.Time{last.Time, last.Until.Add(-backup.Accuracy)}, time.Time.Compare)
	}
	return base, info, nil
}

// errLogEnds means that a segment was unusable, and that no other segment has its entries.
var errLogEnds = errors.New("the log ends")

// readLog passes the entries after states.first, up to and including states.last, to the callback.
func (r *reader) readLog(ctx context.Context, states span, use func(*piece, []raft.Block) error) error {
	for at := states.first; at < states.last; {
		segment, ok := r.catalog.segmentAfter(at)
		if !ok {
			return errLogEnds
		}
		err := r.readSegment(ctx, segment, func(p *piece) error {
			var blocks []raft.Block
			for _, b := range p.blocks {
				if b = b.Clip(at+1, states.last+1); !b.IsBlank() {
					blocks, at = append(blocks, b), b.Next()-1
				}
			}
			if len(blocks) == 0 {
				return nil
			}
			return use(p, blocks)
		})
		if err != nil {
			if err := r.skip(ctx, err); err != nil {
				return err
			}
		}
	}
	return nil
}

// write writes the backup that prepare has described. began reports whether it has written anything.
func (r *reader) write(ctx context.Context, base object, info backup.Info, to io.Writer) (_ backup.Info, began bool, err error) {
	var w *backup.Writer
	err = r.openFull(ctx, base, func(full *backup.Reader) (err error) {
		began = true
		if w, err = backup.NewWriter(to, info); err != nil {
			return pass(err)
		}
		_, err = io.CopyBuffer(passingWriter{w}, full, make([]byte, min(info.Snapshot.Size+1, 256<<10)))
		return err
	})
	if err != nil {
		return info, began, err
	}
	err = r.readLog(ctx, span{base.last, info.Last}, func(_ *piece, blocks []raft.Block) error {
		for _, b := range blocks {
			if err := w.WriteBlock(b); err != nil {
				return err
			}
		}
		return nil
	})
	if errors.Is(err, errLogEnds) {
		err = r.unreachableIndex(info.Last)
	}
	if err == nil {
		info, err = w.Close()
	}
	return info, true, err
}

// passingWriter wraps write errors in passedError, so that they are not blamed on the object that is being read.
type passingWriter struct{ to io.Writer }

func (w passingWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	return n, pass(err)
}

// unreachableError matches its causes, and ErrUnreachable unless an object is only unavailable. Errors of single objects are
// hidden from errors.As, so that reader.skip does not act on them again.
type unreachableError struct {
	text     string
	time     *backup.TimeError
	failures []error
}

func (e *unreachableError) Error() string {
	if i := slices.IndexFunc(e.failures, isUnavailable); i >= 0 {
		return fmt.Sprintf("archive: cannot read %v; the object may be intact: keep it, and try again when it can be read", e.failures[i])
	}
	text := ErrUnreachable.Error() + ": " + e.text
	if len(e.failures) > 0 {
		text += fmt.Sprintf("; unreadable objects: %d, such as %v", len(e.failures), e.failures[0])
	}
	return text
}

func (e *unreachableError) Is(target error) bool {
	return target == ErrUnreachable && !slices.ContainsFunc(e.failures, isUnavailable) || errors.Is(errors.Join(e.failures...), target)
}

func (e *unreachableError) Unwrap() error {
	if e.time == nil || !e.Is(ErrUnreachable) {
		return nil
	}
	return e.time
}

func (r *reader) unreachableIndex(index raft.Index) error {
	var before, after string
	for _, s := range r.catalog.restorable() {
		if s.last < index {
			before = fmt.Sprint(s.last)
		} else if after == "" {
			after = fmt.Sprint(s.first)
		}
	}
	text := fmt.Sprintf("%s cannot restore entry %d: %s", r.store, index, describeNearest("entry", "entries", before, after))
	return &unreachableError{text: text, failures: r.failures}
}

// describeNearest names the nearest restorable states for an error message. before or after is empty if there is no
// such state. one and many are the singular and plural of the noun to use.
func describeNearest(one, many, before, after string) string {
	switch {
	case before == "" && after == "":
		return fmt.Sprintf("it has no full backup that leads to any %s", one)
	case before == "":
		return fmt.Sprintf("the earliest %s that it can restore is %s", one, after)
	case after == "":
		return fmt.Sprintf("the latest %s that it can restore is %s", one, before)
	}
	return fmt.Sprintf("it has a gap there; the nearest %s that it can restore are %s and %s", many, before, after)
}
