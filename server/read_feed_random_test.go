package server_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// A cutConn breaks after some bytes, in the middle of a response.
type cutConn struct {
	net.Conn
	left int
}

func (c *cutConn) Read(p []byte) (int, error) {
	if c.left == 0 {
		return 0, errors.Join(io.EOF, c.Close())
	}
	n, err := c.Conn.Read(p[:min(len(p), c.left)])
	c.left -= n
	return n, err
}

// cutAtRandom returns a function for newClient. Some of its connections outlast a batch or a part of a snapshot.
func cutAtRandom(seed uint64) func(net.Conn) net.Conn {
	var mu sync.Mutex
	r := rand.New(rand.NewPCG(seed, 1))
	return func(conn net.Conn) net.Conn {
		mu.Lock()
		defer mu.Unlock()
		return &cutConn{conn, r.IntN(3 << 20)}
	}
}

// proposeOfAnySize fills several batches of a feed: by the number of blocks, and by their bytes.
func proposeOfAnySize(t *testing.T, c *cluster, r *rand.Rand) {
	for n := range 1100 {
		command := fmt.Sprint(n)
		if n < 400 && r.IntN(40) == 0 {
			command += strings.Repeat(".", r.IntN(600<<10))
			proposeWithRetries(t, c)
		}
		c.propose(command)
	}
	c.awaitSameState()
}

// followAndResume reads a feed from entry 1 to the last command, and often continues it with another reader.
func followAndResume(t *testing.T, r *rand.Rand, count int, open func(from uint64, o feed.Options) feed.Reader) []string {
	var read []feed.Item
	reader := open(1, feed.Options{})
	for len(read) < count {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		items, err := reader.Next(ctx)
		cancel()
		require.NoError(t, err)
		from, chain := reader.Position()
		resumes := r.IntN(2) == 0
		if resumes && len(items) > 0 && r.IntN(2) == 0 {
			items = items[:1+r.IntN(len(items))]
			from, chain = items[len(items)-1].Index+1, items[len(items)-1].Chain
		}
		read = append(read, items...)
		if resumes {
			reader.Close()
			reader = open(from, feed.Options{Chain: chain})
		}
	}
	reader.Close()
	return describeItems(read)
}

func TestFeedsOfAnySizeSurviveCutConnectionsAndResumptions(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	inBubble(t, func(t *testing.T) {
		r, c := rand.New(rand.NewPCG(seed, 0)), newCluster(t, 3, withWholeLog).start()
		proposeOfAnySize(t, c, r)
		restarted := c.members[0] // It reads its log, and the others their cache.
		restarted.stop()
		restarted.start()
		c.propose("last")
		state, want, cl := c.awaitSameState(), restarted.executed(), c.newClient(cutAtRandom(seed))
		for range 3 {
			require.True(t, slices.Equal(want, followAndResume(t, r, len(want), cl.OpenFeed)), "the feed of a client")
		}
		for _, m := range c.members {
			open := func(from uint64, o feed.Options) feed.Reader { return m.server.OpenFeed(group, from, o) }
			require.True(t, slices.Equal(want, followAndResume(t, r, len(want), open)), "the feed of server %d", m.id)
		}
		for range 3 {
			reader := cl.OpenFeed(feed.Now, feed.Options{Snapshot: true})
			var l ledger
			for isRestored := false; !isRestored; {
				items, err := reader.Next(t.Context())
				require.NoError(t, err)
				isRestored = l.Restore(items[0].State) == nil
			}
			reader.Close()
			require.True(t, state == l.dump(), "the snapshot of a feed")
		}
	})
}
