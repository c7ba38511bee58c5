package tables

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

type claimsInAMap struct{ Counts map[int]int }

var errClaimed = errors.New("the number is claimed")

// A claimer is a model whose command is refused if its number has come before.
type claimer interface {
	New() statemachine.StateMachine
	Encode(int) []byte
}

func atomicClaims() claimer {
	return oarlock.NewModel(&one[int, int]{}, func(s *one[int, int], _ oarlock.Entry, number int) (int, error) {
		count, isClaimed := s.Rows.Get(number)
		s.Rows.Put(number, count+1)
		if isClaimed {
			return 0, errClaimed
		}
		return number, nil
	}).Atomic()
}

func plainClaims() claimer {
	return oarlock.NewModel(&claimsInAMap{map[int]int{}}, func(s *claimsInAMap, _ oarlock.Entry, number int) (int, error) {
		s.Counts[number]++
		if s.Counts[number] > 1 {
			return 0, errClaimed
		}
		return number, nil
	})
}

func TestEveryServersFeedMarksRefusalsAndSkipsTheUndoneOnes(t *testing.T) {
	seed := testcluster.Seed(t)
	for _, isAtomic := range []bool{true, false} {
		bubble.Test(t, func(t *testing.T) {
			r, model := rand.New(rand.NewPCG(seed, 0)), plainClaims()
			if isAtomic {
				model = atomicClaims()
			}
			c := servertest.Start(t, servertest.Options{Seed: seed, Machine: func(raft.ServerID) statemachine.StateMachine { return model.New() }})
			claimed, want := map[int]bool{}, map[bool][]string{}
			for step := range 60 {
				number, id := r.IntN(25), raft.ServerID(1+r.IntN(3))
				if step == 59 {
					number = -1 // Every reader gets the last command.
				}
				_, index, err := c.ProposeIndexed(t.Context(), model.Encode(number))
				require.NoError(t, err)
				refused := claimed[number]
				claimed[number] = true
				want[true] = append(want[true], fmt.Sprint(index, refused, refused && isAtomic))
				if !refused || !isAtomic {
					want[false] = append(want[false], fmt.Sprint(index, refused, false))
				}
				if r.IntN(8) == 0 {
					require.NoError(t, c.Settle(t.Context()))
					require.NoError(t, c.Server(id).TakeSnapshot(t.Context(), raft.DefaultGroup))
				}
				if r.IntN(8) == 0 {
					require.NoError(t, pick(r, c.Stop, c.Crash)(id))
					require.NoError(t, c.Start(id))
				}
			}
			require.NoError(t, c.Settle(t.Context()))
			for undone, items := range want {
				o := feed.Options{Undone: undone}
				require.Equal(t, items, readMarks(t, c.Client().OpenFeed(1, o), len(items)))
				for _, id := range c.IDs() {
					require.Equal(t, items, readMarks(t, c.Server(id).OpenFeed(raft.DefaultGroup, 1, o), len(items)), "server %d", id)
				}
			}
		})
	}
}

func readMarks(t *testing.T, reader feed.Reader, count int) (marks []string) {
	defer reader.Close()
	for len(marks) < count {
		items, err := reader.Next(t.Context())
		require.NoError(t, err)
		for _, item := range items {
			marks = append(marks, fmt.Sprint(item.Index, item.Refused, item.Undone))
		}
	}
	return marks
}
