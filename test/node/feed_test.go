package oarlock_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/statemachine/kv"
)

type sink interface {
	Position() (next, chain uint64)
	Commit(effect []byte, from, next, chain uint64) error
}

// relay passes each command to the sink, until ctx is done or something fails.
func relay(ctx context.Context, node *oarlock.Node, to sink) error {
	next, chain := to.Position() // 0 and 0 at first
	for item, err := range node.Feed(ctx, next, feed.Options{Chain: chain, Undone: true}) {
		if err != nil {
			return err
		}
		if item.Kind == feed.KindRollback {
			return fmt.Errorf("the cluster was rolled back at entry %d: reconcile the sink", item.Index)
		}
		// One transaction stores the effect and the new position, if the position is still next.
		if err := to.Commit(item.Command, next, item.Index+1, item.Chain); err != nil {
			return err
		}
		next = item.Index + 1
	}
	return nil
}

// failingSink fails every third transaction.
type failingSink struct {
	next, chain uint64
	effects     []string
	attempts    int
}

var errSinkFailed = errors.New("the sink has failed")

func (s *failingSink) Position() (next, chain uint64) { return s.next, s.chain }

func (s *failingSink) Commit(effect []byte, from, next, chain uint64) error {
	s.attempts++
	if s.attempts%3 == 0 || from != s.next {
		return errSinkFailed
	}
	s.next, s.chain, s.effects = next, chain, append(s.effects, fmt.Sprint(next-1, effect))
	return nil
}

func TestRelayOfTheFeedPagePassesEachCommandOnce(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/build/feed.md")
	require.NoError(t, err)
	source, err := os.ReadFile("feed_test.go")
	require.NoError(t, err)
	require.Contains(t, string(source), string(regexp.MustCompile("(?s)```go\n(.*?)```").FindSubmatch(page)[1]))

	node, err := oarlock.Create(testOptions(t, t.TempDir(), 1, freeAddress(t), kv.New()))
	require.NoError(t, err)
	defer node.Close()
	var want []string
	for k := range 7 {
		command := kv.Put([]byte("key"), fmt.Append(nil, k))
		_, index, err := node.ProposeIndexed(t.Context(), command)
		require.NoError(t, err)
		want = append(want, fmt.Sprint(index, command))
	}
	var to failingSink
	for range 3 {
		require.ErrorIs(t, relay(t.Context(), node, &to), errSinkFailed)
	}
	require.Equal(t, want[:6], to.effects)
	require.NoError(t, node.Close())
	require.ErrorIs(t, relay(t.Context(), node, &to), oarlock.ErrClosed)
}
