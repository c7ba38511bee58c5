package client_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// restartAll stops every server, puts the given logs back unless they are nil, and returns copies of the logs with which
// the servers start again. The test takes no snapshots, so a log is a whole disk image.
func (h *testCluster) restartAll(image []*memlog.Log) (copies []*memlog.Log) {
	for _, r := range h.servers {
		h.stopWith(r, (*server.Server).CloseNow)
	}
	for k, r := range h.servers {
		if image != nil {
			r.log = image[k].CrashCopy(0)
		}
		copies = append(copies, r.log.CrashCopy(0))
		h.start(r)
	}
	time.Sleep(5 * time.Second)
	return copies
}

// Every command is unique. The oracle is the leader's state: an acknowledged command was executed, and a refused one was
// not. A client that has seen more than the group has must be told once, and no client is told without a cause.
func TestNoClientIsMisledAfterTheDisksGoBackToAnImage(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	for run := range uint64(8) {
		withCluster(t, func(_ *testing.T, h *testCluster) { runDiskImages(h, rand.New(rand.NewPCG(seed, run))) },
			func(h *testCluster) { h.keepsLevel = run%2 == 0 })
	}
}

func runDiskImages(h *testCluster, random *rand.Rand) {
	t := h.t
	time.Sleep(5 * time.Second)
	image, commands := h.restartAll(nil), 0
	var clients []*client.Client
	mayBeTold := map[*client.Client]bool{}
	use := func(c *client.Client, write bool) {
		time.Sleep(time.Duration(random.IntN(1000)))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		status, _ := h.leader().server.GroupStatus(raft.DefaultGroup)
		ahead := c.Seen() >= status.Next
		commands++
		command := fmt.Sprint("c", commands)
		var err error
		if write {
			_, err = c.Propose(ctx, []byte(command))
			require.Equal(t, err == nil, h.leader().machine.copyCounts()[command] == 1, "%s: %v", command, err)
		} else {
			levels := []client.Consistency{{}, {Level: client.Lease}, {Level: client.Bounded, MinIndex: 1}}
			_, err = c.Query(ctx, []byte(command), levels[random.IntN(len(levels))])
		}
		if errors.Is(err, client.ErrHistoryLost) {
			require.True(t, mayBeTold[c], "a loss is reported once: %v", err)
			mayBeTold[c] = false
			return
		}
		require.NoError(t, err)
		require.False(t, ahead, "the client was not told")
	}
	for range 4 {
		fresh := h.client(client.Options{Seed: random.Uint64(), ReadFrom: client.ReadFrom(random.IntN(2))})
		for range random.IntN(4) * 2 { // its session has the index at which the last history opened one
			use(fresh, true)
		}
		clients = append(clients, fresh)
		for range 5 {
			use(clients[random.IntN(len(clients))], random.IntN(3) > 0)
		}
		if random.IntN(4) == 0 {
			h.restartAll(nil)
			continue
		}
		h.restartAll(image)
		for _, c := range clients {
			mayBeTold[c] = true
		}
	}
}

func TestOnlyAFinalizedGroupDrawsSessionIDs(t *testing.T) {
	for _, manual := range []bool{false, true} {
		withCluster(t, func(t *testing.T, h *testCluster) {
			time.Sleep(5 * time.Second)
			image := h.restartAll(nil)
			first, err := h.leader().server.OpenSession(t.Context(), raft.DefaultGroup)
			require.NoError(t, err)
			h.restartAll(image)
			second, err := h.leader().server.OpenSession(t.Context(), raft.DefaultGroup)
			require.NoError(t, err)
			require.Equal(t, manual, first < wire.SessionIDMin)
			require.True(t, manual || first != second)
			require.Less(t, second, uint64(1<<53))
		}, func(h *testCluster) { h.keepsLevel = manual })
	}
}
