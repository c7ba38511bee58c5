package programs

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// 0.3.0 gave models a schema. A program that gains fields between two runs still declares nothing.
func TestModelGainsFieldsBetweenRuns(t *testing.T) {
	ctx := begin(t)
	type (
		before    struct{ Total int }
		addBefore struct{ Amount int }
		after     struct{ Total, Tips int }
		addAfter  struct{ Amount, Tip int }
	)
	first := oarlock.NewModel(&before{}, func(s *before, _ oarlock.Entry, c addBefore) (before, error) {
		s.Total += c.Amount
		return *s, nil
	})
	second := oarlock.NewModel(&after{}, func(s *after, _ oarlock.Entry, c addAfter) (after, error) {
		s.Total, s.Tips = s.Total+c.Amount, s.Tips+c.Tip
		return *s, nil
	})
	o := options(t, 1, first.New())
	node := running(t)(oarlock.Create(o))
	_, err := first.Propose(ctx, node, addBefore{Amount: 5})
	require.NoError(t, err)
	require.NoError(t, node.Close())

	o.Machine = second.New()
	got, err := second.Propose(ctx, running(t)(oarlock.Start(o)), addAfter{Amount: 2, Tip: 1})
	require.NoError(t, err)
	require.Equal(t, after{Total: 7, Tips: 1}, got)
}

// 0.3.0 made smtest report a refusal that changes the state. A cluster must still execute it.
func TestRefusedCommandKeepsItsEffect(t *testing.T) {
	ctx := begin(t)
	attempts := oarlock.NewModel(map[string]int{}, func(s map[string]int, _ oarlock.Entry, user string) (int, error) {
		if s[user]++; s[user] == 1 {
			return 0, errors.New("try again")
		}
		return s[user], nil
	})
	node := running(t)(oarlock.Create(options(t, 1, attempts.New())))
	_, err := attempts.Propose(ctx, node, "ada")
	var refused *oarlock.Refused
	require.ErrorAs(t, err, &refused)
	require.Equal(t, "try again", refused.Reason)
	seen, err := attempts.Propose(ctx, node, "ada")
	require.NoError(t, err)
	require.Equal(t, 2, seen)
}
