package pb

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

type shelf[V any] struct{ Rows oarlock.Table[int, V] }

// Go sets these variables before the generated code builds its descriptors.
var (
	earlyModel = oarlock.NewModel(new(shelf[*Card]), func(s *shelf[*Card], _ oarlock.Entry, c *Card) (*Card, error) {
		s.Rows.Put(0, c)
		return c, nil
	}).Dropped(new(Line), 3)
	recursiveModel = oarlock.ModelOf(new(shelf[*Tree]))
	earlyUse       = panicOf(func() { oarlock.ModelOf(new(shelf[*Line])).New() })
)

func panicOf(function func()) (text string) {
	defer func() { text = fmt.Sprint(recover()) }()
	function()
	return ""
}

func TestVariableOfTheGeneratedPackageCanDeclareAModel(t *testing.T) {
	answer := earlyModel.New().Apply(oarlock.Entry{Command: earlyModel.Encode(&Card{Name: "ada"})})
	require.Equal(t, "\x92\xa0\xc4\x05\x0a\x03ada", string(answer))
	require.Contains(t, panicOf(func() { recursiveModel.New() }), "recursive")
	require.Contains(t, earlyUse, "pb.Line is used before its package is initialized")
}
