package tables

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/statetext"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
)

// A Batch is what one group has answered to Follow.
type Batch struct {
	Group         int  // the position of its Source
	BeginsListing bool // the group's earlier rows no longer count
	Changes       []Change
	EndsListing   bool
}

// A Change has a key and its row as JSON.
type Change struct {
	Index    uint64 // of the entry; 0 in a listing
	Key, Row string // Row is empty after a deletion
}

// Follow pauses between two rounds over all groups. The server's apply queue copies each page, so even a busy table gets a pause.
const (
	idlePause = 200 * time.Millisecond
	busyPause = 5 * time.Millisecond
)

// Follow visits the rows that span selects, and then their changes, until ctx is done. It does not order the batches of different
// groups.
func Follow(ctx context.Context, groups []Source, span wire.RowsRequest, visit func(Batch) error) error {
	span.Follows, span.Limit = true, wire.PageRowsMax
	followers := make([]follower, len(groups))
	for i := range followers {
		followers[i].request = span
	}
	for {
		pause := idlePause
		for i, group := range groups {
			batch, err := followers[i].next(ctx, group)
			if err != nil {
				return err
			}
			if len(batch.Changes) > 0 {
				pause = busyPause
			}
			batch.Group = i
			if err := visit(batch); err != nil {
				return err
			}
		}
		if !clock.Sleep(ctx, pause) {
			return context.Cause(ctx)
		}
	}
}

// A follower has the position in one group.
type follower struct {
	request   wire.RowsRequest
	isListing bool
}

const followAdvice = "--follow needs a later release of oarlock than the server has; upgrade it, and in Python also the package"

func (f *follower) next(ctx context.Context, group Source) (batch Batch, err error) {
	page, err := group.ask(ctx, f.request)
	switch {
	case wire.CodeOf(err) == wire.CodeMalformed:
		return batch, fmt.Errorf("%s: %w", followAdvice, err)
	case err != nil:
		return batch, err
	case page.Types == nil: // During a release, only some shards may have the table.
		batch.BeginsListing, batch.EndsListing = f.request.Position != "", f.request.Position != ""
		f.request.Position = ""
		return batch, nil
	case page.Position == "":
		return batch, errors.New(followAdvice)
	case len(page.Indexes) != len(page.Keys):
		return batch, fmt.Errorf("%w: a page has %d keys, but %d indexes", wire.ErrMalformed, len(page.Keys), len(page.Indexes))
	}
	wasListing := f.isListing || page.Reset
	f.request.Position, f.isListing = page.Position, wasListing && !page.Exact
	batch.BeginsListing, batch.EndsListing = page.Reset, wasListing && page.Exact
	batch.Changes, err = changesIn(&page, f.request.Table)
	return batch, err
}

func changesIn(page *wire.ClientRows, name string) ([]Change, error) {
	if len(page.Keys) == 0 {
		return nil, nil
	}
	table, err := statetext.NewTable(page)
	if err != nil {
		return nil, err
	}
	changes := make([]Change, len(page.Keys))
	for i := range changes {
		c := &changes[i]
		c.Index = page.Indexes[i]
		if c.Key, c.Row, err = rowJSON(table, name, page.Keys[i], page.Rows[i]); err != nil {
			return nil, err
		}
	}
	return changes, nil
}
