package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
)

const (
	// mergeTailsMin is the number of tails at which they are merged.
	mergeTailsMin = 32
	// logBytesMax is the compressed size at which a log ends, unless it has only one tail.
	logBytesMax = 16 << 20
)

// merge replaces tails by logs. A week of tails would make listings and restores slow.
func (k *keeper) merge(ctx context.Context, c *catalog) error {
	tails := slices.DeleteFunc(slices.Clone(c.segments), func(o object) bool { return o.kind != kindTail })
	if len(tails) < mergeTailsMin {
		return nil
	}
	slices.SortFunc(tails, func(a, b object) int { return cmp.Or(cmp.Compare(a.writer, b.writer), cmp.Compare(a.number, b.number)) })
	for len(tails) > 0 {
		merged, n := tails[0], 1
		for ; n < len(tails) && merged.extend(tails[n]); n++ {
		}
		merged.kind = kindLog
		// A tail is missing if the retention or another archiver has deleted it. The next round has a new listing.
		if err := k.mergeInto(ctx, merged, tails[:n]); !isMissing(err) && !k.noteDamage(k.damaged, err) && err != nil {
			return err
		}
		tails = tails[n:]
	}
	return nil
}

// extend adds a tail to the log that o describes, and reports whether it did. The tail must be the same writer's next
// one, and fit within logBytesMax. Logs with equal names thus have equal contents, whichever archiver merged them.
func (o *object) extend(tail object) bool {
	if tail.writer != o.writer || tail.number != o.number+o.count || tail.after != o.last || o.bytes+tail.bytes > logBytesMax {
		return false
	}
	o.last, o.count, o.bytes = tail.last, o.count+1, o.bytes+tail.bytes
	if tail.from.Before(o.from) {
		o.from = tail.from
	}
	if tail.to.After(o.to) {
		o.to = tail.to
	}
	return true
}

// mergeInto stores the tails as one log, reads that log back, and only then deletes the tails.
func (k *keeper) mergeInto(ctx context.Context, merged object, tails []object) error {
	contents := bytes.NewBuffer(make([]byte, 0, merged.bytes))
	k.objects.copyTo = contents
	var err error
	for i := 0; i < len(tails) && err == nil; i++ {
		err = k.objects.verifySegment(ctx, tails[i])
	}
	if k.objects.copyTo = nil; err != nil {
		return err
	}
	if err := k.store.Put(ctx, merged.name(), contents, merged.bytes); err != nil {
		return err
	}
	if err := k.objects.verifySegment(ctx, merged); isDamaged(err) {
		// The text is not wrapped: the store is at fault, and the name must stay usable for the next attempt.
		return errors.Join(errors.New(err.Error()), k.store.Delete(ctx, merged.name()))
	} else if err != nil {
		return err
	}
	return k.delete(ctx, tails)
}
