package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/server"
)

// Package servertest has the other tests of waiting queries.

func TestQuarantineGivesWaitersBackAndARollbackAnswersTheOthers(t *testing.T) {
	for name, kind := range map[string]func(*cluster){"memory": withHashedLedgers, "durable": withHashedDurableLedgers} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, kind).start()
				c.propose("kept")
				require.Eventually(t, c.allApplied, time.Second, 10*time.Millisecond)
				taken, wrong := c.leader().takeBackup(false), c.others(c.leader())[0]
				c.propose("mistake")
				returned, answered := make(chan error, 3), make(chan error, 3)
				for _, m := range c.members {
					outcomes := answered
					if m == wrong {
						outcomes = returned
					}
					go func() {
						_, err := m.server.Query(t.Context(), group, []byte("without mistake"))
						outcomes <- err
					}()
				}
				time.Sleep(5 * time.Second)
				require.Empty(t, returned)
				wrong.spoil()
				c.propose("later")
				require.ErrorIs(t, <-returned, server.ErrQuarantined)

				_, err := c.rollBack(taken, func() { require.Empty(t, answered, "no query may see the state of a trial") })
				require.NoError(t, err)
				require.NoError(t, <-answered)
				require.NoError(t, <-answered)
			})
		})
	}
}
