package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

func TestClientWaitsForAStoredGroupThatRestartedServersHaveYetToOpen(t *testing.T) {
	slowtest.Mark(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		for _, m := range c.members {
			m.openSecond()
		}
		c.proposeInSecond("before")
		time.Sleep(time.Second)
		restart := func() {
			for _, m := range c.members {
				m.stop()
				m.start()
			}
		}
		propose := func(id raft.GroupID) <-chan error {
			one, err := c.newClient().ForGroup(id)
			require.NoError(t, err)
			done := make(chan error, 1)
			go func() {
				_, err := one.Propose(t.Context(), []byte("after"))
				_ = one.Close()
				done <- err
			}()
			return done
		}

		restart()
		stored, unknown := propose(secondGroup), propose(9)
		time.Sleep(30 * time.Second)
		require.Len(t, unknown, 1)
		require.ErrorIs(t, <-unknown, client.ErrNoGroup)
		require.Empty(t, stored)
		for _, m := range c.members {
			m.openSecond()
		}
		require.NoError(t, <-stored)

		restart()
		require.ErrorIs(t, <-propose(secondGroup), client.ErrNoGroup, "the application never opens the group")
	})
}
