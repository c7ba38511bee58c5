package typed

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/rows"
)

// InterruptBy makes the building of indexes fail as soon as ctx ends, until undo is called.
func (s *State) InterruptBy(ctx context.Context) (undo func()) {
	outer := s.tables.interrupt
	s.tables.interrupt = ctx
	return func() { s.tables.interrupt = outer }
}

// interruption returns why the building of indexes must end, or nil.
func (s *tableSet) interruption() error {
	if s.interrupt == nil || s.interrupt.Err() == nil {
		return nil
	}
	return context.Cause(s.interrupt)
}

// newIndexes returns empty trees for tableContent.indexes.
func (t *table) newIndexes() (indexes []rows.Tree) {
	if len(t.indexers) == 0 {
		return nil
	}
	for range 2*len(t.indexers) + 1 {
		indexes = append(indexes, t.set.store.NewTree())
	}
	return indexes
}

func (c *tableContent) dropIndexes() {
	for _, index := range c.indexes {
		index.Drop()
	}
}

// buildIndexes gives c new indexes for its rows. It loads sorted runs, which is much faster than single writes.
func (t *table) buildIndexes(c *tableContent) error {
	c.dropIndexes()
	c.indexes, c.hasCutEntries = t.newIndexes(), false
	if len(c.indexes) == 0 || c.count == 0 {
		return nil
	}
	view, err := c.tree.View()
	if err != nil {
		return err
	}
	run := t.newDeriver(t.indexers)
	runBytesMax := t.set.store.LoadBytesMax()
	readErr := view.Each(func(key, row []byte) bool {
		err = cmp.Or(run.add(c.codec, key, row), t.set.interruption())
		if err == nil && run.size() >= runBytesMax {
			err = run.moveInto(c.indexes, t.set.interruption)
		}
		return err == nil
	})
	if err = errors.Join(cmp.Or(readErr, err), view.Close()); err == nil {
		err = run.moveInto(c.indexes, t.set.interruption)
	}
	if err != nil {
		return fmt.Errorf("oarlock: cannot build the indexes of %s: %w", t.path, err)
	}
	c.hasCutEntries = run.hasCutEntries
	return nil
}

// size returns the memory of the collected entries.
func (d *deriver) size() (bytes int) {
	for i := range d.lists {
		bytes += d.lists[i].size()
	}
	return bytes
}

// moveInto loads each list into its index, and empties it. It ends at the first error of interruption.
func (d *deriver) moveInto(indexes []rows.Tree, interruption func() error) error {
	for i, index := range indexes {
		d.lists[i].sort()
		for entry := range d.lists[i].all {
			if err := cmp.Or(index.Load(entry, nil), interruption()); err != nil {
				return err
			}
		}
		if err := index.FinishLoad(); err != nil {
			return err
		}
	}
	d.reset()
	return nil
}
