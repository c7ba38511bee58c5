package keyspace

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

const (
	expiryBytes = 8                     // see kv.ScanWithExpiry
	clockPause  = 50 * time.Millisecond // between two attempts to learn the cluster time
)

func queryPage(ctx context.Context, c *client.Client, query []byte) (pairs []Pair, more bool, err error) {
	result, err := c.Query(ctx, query)
	if err != nil {
		return nil, false, err
	}
	found, more, err := kv.DecodeScan(result)
	for _, pair := range found {
		pairs = append(pairs, Pair{Pair: pair})
	}
	return pairs, more, err
}

func readPage(ctx context.Context, c *client.Client, from, to []byte, limit int) (_ []Pair, more bool, _ error) {
	return queryPage(ctx, c, kv.Scan(from, to, limit))
}

// readPageWithTTL is like readPage, and also sets each pair's TTL.
func readPageWithTTL(ctx context.Context, c *client.Client, from, to []byte, limit int) (_ []Pair, more bool, _ error) {
	for {
		pairs, more, err := queryPage(ctx, c, kv.ScanWithExpiry(from, to, limit))
		var expiries []int64
		if err == nil {
			expiries, err = cutExpiries(pairs)
		}
		if err != nil || !slices.ContainsFunc(expiries, func(expiry int64) bool { return expiry != 0 }) {
			return pairs, more, err
		}
		group, err := groupStatus(ctx, c)
		if err != nil {
			return nil, false, err
		}
		if group.TimersNow != 0 {
			for i, expiry := range expiries {
				if expiry != 0 { // A key that has just expired must not become endless.
					pairs[i].TTL = max(time.Duration(expiry-group.TimersNow).Round(time.Millisecond), time.Millisecond)
				}
			}
			return pairs, more, nil
		}
		// The last timer has fired since the query, or the server has lost its leadership.
		if !clock.Sleep(ctx, clockPause) {
			return nil, false, fmt.Errorf("no leader reports the time that the keys' lifetimes have left: %w", context.Cause(ctx))
		}
	}
}

// cutExpiries removes from each value what kv.ScanWithExpiry has put before it.
func cutExpiries(pairs []Pair) ([]int64, error) {
	expiries := make([]int64, len(pairs))
	for i, pair := range pairs {
		if len(pair.Value) < expiryBytes {
			return nil, fmt.Errorf("%w: a value lacks its expiry", kv.ErrBadResult)
		}
		expiries[i], pairs[i].Value = int64(binary.BigEndian.Uint64(pair.Value)), pair.Value[expiryBytes:]
	}
	return expiries, nil
}

// groupStatus returns what the client's server, usually the leader, reports about the client's group.
func groupStatus(ctx context.Context, c *client.Client) (client.GroupStatus, error) {
	status, err := c.Status(ctx)
	group := cmp.Or(c.ChosenGroup(), raft.DefaultGroup)
	at := slices.IndexFunc(status.Groups, func(g client.GroupStatus) bool { return g.Group == group })
	if at < 0 {
		return client.GroupStatus{}, err
	}
	return status.Groups[at], err
}
