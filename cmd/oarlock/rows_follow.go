package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/tables"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
)

// followRows prints a listing and then each change, until a signal ends ctx.
func (r *rowsCommand) followRows(ctx context.Context, out *bufio.Writer, groups []tables.Source, span wire.RowsRequest) error {
	for i, group := range groups {
		groups[i] = outlastingOutages(group)
	}
	err := tables.Follow(ctx, groups, span, func(batch tables.Batch) error {
		shard := r.shardField(batch.Group)
		if batch.BeginsListing {
			fmt.Fprintf(out, `{%s"reset": true}`+"\n", shard)
		}
		for _, c := range batch.Changes {
			switch {
			case c.Index == 0:
				fmt.Fprintf(out, `{%s"key": %s, "row": %s}`+"\n", shard, c.Key, c.Row)
			case c.Row == "":
				fmt.Fprintf(out, `{%s"index": %d, "key": %s, "deleted": true}`+"\n", shard, c.Index, c.Key)
			default:
				fmt.Fprintf(out, `{%s"index": %d, "key": %s, "row": %s}`+"\n", shard, c.Index, c.Key, c.Row)
			}
		}
		if batch.EndsListing {
			fmt.Fprintf(out, `{%s"listed": true}`+"\n", shard)
		}
		return withCode(exitFailed, out.Flush()) // This also reports a failure of the writes.
	})
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// followRetryPause separates two attempts during an outage. Each of them retries until --timeout by itself.
const followRetryPause = 200 * time.Millisecond

// outlastingOutages repeats a request until the group answers or refuses it, and reports the outage.
func outlastingOutages(group tables.Source) tables.Source {
	return func(ctx context.Context, request wire.RowsRequest) (wire.ClientRows, error) {
		for wasDown := false; ; wasDown = true {
			page, err := group(ctx, request)
			if err == nil && wasDown {
				fmt.Fprintln(stderr, "a server answers again")
			}
			code := wire.CodeOf(err)
			isWrongRequest := code.Class() == wire.ClassUsage || code.Class() == wire.ClassResult
			needsOperator := code.Lasts() || code == wire.CodeNoGroup
			// An attempt that has timed out was still retrying, as for a shard that a restarted server has not opened yet.
			hasTimedOut := errors.Is(err, context.DeadlineExceeded)
			isFinal := (isWrongRequest || needsOperator) && !hasTimedOut
			if err == nil || isFinal || !clock.Sleep(ctx, followRetryPause) {
				return page, err
			}
			if !wasDown {
				fmt.Fprintf(stderr, "warning: no server answers, so the rows may be out of date; still trying: %v\n", err)
			}
		}
	}
}
