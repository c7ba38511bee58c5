// Package tables reads the tables of a running model or class, from one group or from all shards of a set
// (design/operations.md#rows).
package tables

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/statetext"
	"github.com/oarlock/oarlock/internal/wire"
)

var (
	// ErrNoModel means that the state machine cannot show rows.
	ErrNoModel = errors.New("the state machine is neither a Go model nor a Python class, or your own state machine wraps it; " +
		"use `oarlock kv scan` for the key-value store, and `oarlock state save` for any other")
	// ErrNoTable means that no group has an active table of that name.
	ErrNoTable = errors.New("there is no active table")
)

// A Source sends one request to a group.
type Source func(ctx context.Context, request wire.RowsRequest) (wire.ClientRows, error)

func (s Source) ask(ctx context.Context, request wire.RowsRequest) (wire.ClientRows, error) {
	page, err := s(ctx, request)
	if err == nil && page.Format == "" {
		err = ErrNoModel
	} else if err == nil && len(page.Keys) != len(page.Rows) {
		err = fmt.Errorf("%w: a page has %d keys, but %d rows", wire.ErrMalformed, len(page.Keys), len(page.Rows))
	}
	return page, err
}

// Sizes adds up the tables of all groups, and sorts them by name.
func Sizes(ctx context.Context, groups []Source) ([]wire.TableSize, error) {
	sums := map[string]wire.TableSize{}
	for _, group := range groups {
		page, err := group.ask(ctx, wire.RowsRequest{})
		if err != nil {
			return nil, err
		}
		for _, t := range page.Tables {
			sums[t.Name] = wire.TableSize{Name: t.Name, Rows: sums[t.Name].Rows + t.Rows, Bytes: sums[t.Name].Bytes + t.Bytes}
		}
	}
	return slices.SortedFunc(maps.Values(sums), func(a, b wire.TableSize) int { return strings.Compare(a.Name, b.Name) }), nil
}

// Describe returns what is needed to encode a table's keys. During a release, only some shards may have the table.
func Describe(ctx context.Context, groups []Source, table string) (*statetext.Table, error) {
	var others []string
	for _, group := range groups {
		page, err := group.ask(ctx, wire.RowsRequest{Table: table})
		if err != nil {
			return nil, err
		}
		if page.Types != nil {
			return statetext.NewTable(&page)
		}
		for _, t := range page.Tables {
			others = append(others, t.Name)
		}
	}
	slices.Sort(others)
	if len(others) == 0 {
		return nil, fmt.Errorf("%w %q, nor any other; `oarlock state save` shows a state without tables", ErrNoTable, table)
	}
	return nil, fmt.Errorf("%w %q; the tables are %q", ErrNoTable, table, slices.Compact(others))
}

// A Row has a key and its row as JSON.
type Row struct {
	Group    int // the position of its Source
	Key, Row string
}

// A cursor holds the unread rows of one group's latest page.
type cursor struct {
	group   int
	request wire.RowsRequest // for the next page
	page    wire.ClientRows
	table   *statetext.Table
}

// pageRowsMin keeps the requests few if one of many shards has most rows.
const pageRowsMin = 16

// Scan visits the rows that span selects in the order of their keys, and reports whether there are more than span.Limit, unless
// that is 0. Several shards may have a key, and Scan visits all of its rows or none, so that a caller can continue after it.
func Scan(ctx context.Context, groups []Source, span wire.RowsRequest, visit func(Row) error) (more bool, err error) {
	limit := span.Limit
	if span.Limit == 0 || span.Limit > wire.PageRowsMax {
		span.Limit = wire.PageRowsMax
	}
	span.Limit = max(span.Limit/uint64(len(groups)), min(span.Limit, pageRowsMin))
	var open []*cursor // sorted by their next keys, and then by their groups
	reopen := func(c *cursor) {
		at, _ := slices.BinarySearchFunc(open, c, compareCursors)
		open = slices.Insert(open, at, c)
	}
	for i, group := range groups {
		c := &cursor{group: i, request: span}
		if err := c.fetch(ctx, group); err != nil {
			return false, err
		}
		if c.hasMore() {
			reopen(c)
		}
	}
	var last []byte
	for visited := uint64(0); len(open) > 0; {
		c := open[0]
		if limit > 0 && visited >= limit && !bytes.Equal(c.nextKey(), last) {
			return true, nil
		}
		open = open[1:]
		if len(c.page.Keys) == 0 {
			err = c.fetch(ctx, groups[c.group])
		} else {
			last, visited = c.nextKey(), visited+1
			err = c.visitNext(visit)
		}
		if err != nil {
			return false, err
		}
		if c.hasMore() {
			reopen(c)
		}
	}
	return false, nil
}

func compareCursors(a, b *cursor) int {
	if order := bytes.Compare(a.nextKey(), b.nextKey()); order != 0 {
		return order
	}
	return a.group - b.group
}

func (c *cursor) hasMore() bool { return len(c.page.Keys) > 0 || len(c.page.Next) > 0 }

// nextKey returns the least key that the cursor can still yield.
func (c *cursor) nextKey() []byte {
	if len(c.page.Keys) > 0 {
		return c.page.Keys[0]
	}
	return c.page.Next
}

func (c *cursor) fetch(ctx context.Context, group Source) (err error) {
	if c.page, err = group.ask(ctx, c.request); err != nil || c.page.Types == nil {
		return err
	}
	if len(c.page.Next) > 0 && bytes.Compare(c.page.Next, c.request.From) <= 0 {
		return fmt.Errorf("%w: a page of rows does not advance", wire.ErrMalformed)
	}
	c.request.From = c.page.Next
	c.table, err = statetext.NewTable(&c.page)
	return err
}

func (c *cursor) visitNext(visit func(Row) error) (err error) {
	row := Row{Group: c.group}
	if row.Key, row.Row, err = rowJSON(c.table, c.request.Table, c.page.Keys[0], c.page.Rows[0]); err != nil {
		return err
	}
	c.page.Keys, c.page.Rows = c.page.Keys[1:], c.page.Rows[1:]
	return visit(row)
}

// rowJSON converts a stored key and its row. A deleted row has no bytes, and gets no text.
func rowJSON(table *statetext.Table, name string, storedKey, storedRow []byte) (key, row string, err error) {
	if key, err = table.KeyJSON(storedKey); err != nil {
		return "", "", fmt.Errorf("cannot read a key of %s: %w", name, err)
	}
	if len(storedRow) == 0 {
		return key, "", nil
	}
	if row, err = table.RowJSON(storedRow); err != nil {
		return "", "", fmt.Errorf("cannot read the row %s of %s: %w", key, name, err)
	}
	return key, row, nil
}
