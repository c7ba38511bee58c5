package client_test

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport/memnet"
)

// Each client makes one call while server 1 is the only member, and another after the cluster has moved to server 2 and on
// to server 3. Server 1 keeps running meanwhile, and never learns of server 3.
func TestEveryKindOfCallFollowsTheClusterWhicheverCameFirst(t *testing.T) {
	calls := map[string]func(context.Context, *client.Client) error{
		"plain": func(ctx context.Context, c *client.Client) error { return c.Barrier(ctx) },
		"group": func(ctx context.Context, c *client.Client) error { return c.Group(1).Barrier(ctx) },
		"backup": func(ctx context.Context, c *client.Client) error {
			_, err := c.Backup(ctx, io.Discard, client.BackupOptions{})
			return err
		},
		"log": func(ctx context.Context, c *client.Client) error {
			f := c.FollowLog(client.LogPosition{}, client.FollowOptions{})
			defer f.Close()
			_, err := f.Next(ctx)
			return err
		},
		"feed": func(ctx context.Context, c *client.Client) error {
			r := c.OpenFeed(feed.Now, feed.Options{})
			defer r.Close()
			_, err := r.Next(ctx)
			return err
		},
	}
	withCluster(t, func(t *testing.T, h *testCluster) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		operator := h.client(client.Options{})
		change := func(kind raft.ChangeKind, id raft.ServerID) {
			member := raft.Member{ID: id, Store: raft.StoreID{byte(id)}, Address: memnet.Address(id)}
			_, err := operator.ChangeMembership(ctx, raft.MembershipChange{Changes: []raft.Change{{Kind: kind, Member: member}}})
			require.NoError(t, err)
			time.Sleep(15 * time.Second)
		}
		time.Sleep(5 * time.Second)
		change(raft.ChangeRemove, 3)
		change(raft.ChangeRemove, 2)
		clients := map[[2]string]*client.Client{}
		for _, first := range []string{"plain", "group", "backup", "log"} {
			for second := range calls {
				c := openClient(t, client.Options{Servers: []string{memnet.Address(1)}, Dial: h.net.DialAddress})
				require.NoError(t, calls[first](ctx, c), first)
				clients[[2]string{first, second}] = c
			}
		}
		for id := raft.ServerID(2); id <= 3; id++ {
			change(raft.ChangeAddVoter, id)
			change(raft.ChangeRemove, id-1)
		}
		h.stop(h.servers[0])
		h.stop(h.servers[1])
		for names, c := range clients {
			require.NoError(t, calls[names[1]](ctx, c), names)
		}
	})
}
