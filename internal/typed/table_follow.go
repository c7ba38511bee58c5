package typed

import (
	"bytes"
	"errors"
	"time"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/watch"
	"github.com/oarlock/oarlock/internal/wire"
)

// FollowRows is StoredRows for a request that follows (design/tables.md#watches). It begins to record a table that has no
// declared watch.
func (s *State) FollowRows(r wire.RowsRequest) (wire.ClientRows, error) {
	page, t := s.StoredRows(wire.RowsRequest{Table: r.Table}), s.activeTable(r.Table)
	if t == nil {
		return page, nil
	}
	if s.histories.progress.Budget == nil {
		return page, errors.New("the model runs inside another state machine, so it knows no changes; leave out --follow")
	}
	if t.history == nil || !t.polledAt.IsZero() {
		t.polledAt = time.Now()
	}
	if t.history == nil {
		s.histories.start(t)
	}
	span := rows.Span{From: r.From}
	if len(r.To) > 0 {
		span.To = r.To
	}
	batch := &storedBatch{page: &page, rowsMax: int(max(r.Limit, 1))}
	answer, err := t.history.Past().Read(watch.Request{Span: span, After: r.Position, List: t.rowsIn}, batch)
	page.Next, page.Reset, page.Exact, page.Position = nil, answer.Reset, answer.Exact, answer.Position
	return page, err
}

// A storedBatch is the watch.Batch of an operator. It decodes nothing.
type storedBatch struct {
	page           *wire.ClientRows
	rowsMax, bytes int
}

// Add implements watch.Batch.
func (b *storedBatch) Add(index uint64, key, _, row []byte) bool {
	p := b.page
	if len(p.Keys) == b.rowsMax || b.bytes >= wire.PageBytes {
		return false
	}
	p.Indexes, p.Keys, p.Rows = append(p.Indexes, index), append(p.Keys, append([]byte{}, key...)), append(p.Rows, bytes.Clone(row))
	b.bytes += len(key) + len(row)
	return true
}

// IsHalfFull implements watch.Batch. The command prints each change by itself, so a page may end anywhere.
func (*storedBatch) IsHalfFull() bool { return false }
