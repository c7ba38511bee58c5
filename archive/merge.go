package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
)

const (
	// mergeTailsMin is the number of tails (small log objects) that triggers a merge.
	mergeTailsMin = 32
	// logBytesMax limits the compressed size of a merged log object, unless it consists of a single tail.
	logBytesMax = 16 << 20
)

// merge combines tails (small log objects) into larger objects. A week of tails would make listings and restores slow.
func (k *keeper) merge(ctx context.Context, c *catalog) error {
	tails := slices.DeleteFunc(slices.Clone(c.segments), func(o object) bool { return o.kind != kindTail })
	if k.listsLate {
		var err error
		if tails, err = k.deleteMerged(ctx, c, tails); err != nil {
			return err
		}
	}
	if len(tails) < mergeTailsMin {
		return nil
	}
	slices.SortFunc(tails, func(a, b object) int { return cmp.Or(cmp.Compare(a.writer, b.writer), cmp.Compare(a.number, b.number)) })
	return k.mergeTails(ctx, tails)
}

// deleteMerged deletes the tails that a listed and intact log object contains, and returns the others.
func (k *keeper) deleteMerged(ctx context.Context, c *catalog, tails []object) ([]object, error) {
	for _, log := range c.segments {
		contains := func(tail object) bool {
			return tail.writer == log.writer && log.number <= tail.number && tail.number < log.number+log.count
		}
		if log.kind != kindLog || !slices.ContainsFunc(tails, contains) {
			continue
		}
		if err := k.objects.verifySegment(ctx, log); k.noteDamage(k.damaged, err) {
			continue
		} else if err != nil {
			return nil, err
		}
		merged := slices.DeleteFunc(slices.Clone(tails), func(tail object) bool { return !contains(tail) })
		if err := k.delete(ctx, merged); err != nil {
			return nil, err
		}
		tails = slices.DeleteFunc(tails, contains)
	}
	return tails, nil
}

// mergeTails merges tails that are sorted by writer and number. It leaves out those that are unavailable.
func (k *keeper) mergeTails(ctx context.Context, tails []object) error {
	for len(tails) > 0 {
		merged, n := tails[0], 1
		for ; n < len(tails) && merged.extend(tails[n]); n++ {
		}
		merged.kind = kindLog
		err := k.mergeInto(ctx, merged, tails[:n])
		// If no full backup can be read either, another one would not help.
		if failure := (*objectError)(nil); errors.As(err, &failure) && isUnavailable(err) && k.load().base.last != 0 {
			if i := slices.IndexFunc(tails[:n], func(o object) bool { return o.name() == failure.name }); i >= 0 {
				if tails[i].last > k.load().base.last {
					k.bypass(tails[i], err)
				}
				n, err = i+1, k.mergeTails(ctx, tails[:i])
			}
		}
		// Ignore a missing tail: it has expired, or another archiver has deleted it. The next round lists the archive again.
		if !isMissing(err) && !k.noteDamage(k.damaged, err) && err != nil {
			return err
		}
		tails = tails[n:]
	}
	return nil
}

// extend adds a tail to the merged log object o, and reports whether it did. The tail must be the same writer's next one,
// and fit within logBytesMax. Merged objects with equal names thus have equal contents, whichever archiver merged them.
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

// mergeInto stores the tails as one log object, verifies the stored object, and only then deletes the tails.
func (k *keeper) mergeInto(ctx context.Context, merged object, tails []object) error {
	contents := bytes.NewBuffer(make([]byte, 0, merged.bytes))
	k.objects.copyTo = contents
	var err error
	for i := 0; i < len(tails) && err == nil; i++ {
		err = k.objects.verifySegment(ctx, tails[i])
	}
	k.objects.copyTo = nil
	if err != nil {
		return err
	}
	if err := k.store.Put(ctx, merged.name(), contents, merged.bytes); err != nil {
		return err
	}
	if err := k.objects.verifySegment(ctx, merged); isDamaged(err) {
		// Do not wrap err, or the caller would mark this name as damaged. The store is at fault, and the next attempt needs
		// the same name.
		return errors.Join(errors.New(err.Error()), k.store.Delete(ctx, merged.name()))
	} else if err != nil {
		return err
	}
	if k.listsLate { // The listings would show a gap. A later round deletes the tails, in deleteMerged.
		return nil
	}
	return k.delete(ctx, tails)
}
