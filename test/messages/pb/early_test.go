package pb

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

type (
	shelf[V any] struct{ Rows oarlock.Table[int, V] }
	four[T any]  struct{ A, B, C, D T }
)

// Go sets these variables before the generated code builds its descriptors.
var (
	earlyModel = oarlock.NewModel(new(shelf[*Card]), func(s *shelf[*Card], _ oarlock.Entry, c *Card) (*Card, error) {
		s.Rows.Put(0, c)
		return c, nil
	}).Dropped(new(Line), 3)
	crowdedModel = oarlock.ModelOf(new(shelf[four[four[four[four[four[*Kinds]]]]]]))
	earlyUse     = panicOf(func() { oarlock.ModelOf(new(shelf[*Line])).New() })
)

func panicOf(function func()) (text string) {
	defer func() { text = fmt.Sprint(recover()) }()
	function()
	return ""
}

func TestVariableOfTheGeneratedPackageCanDeclareAModel(t *testing.T) {
	answer := earlyModel.New().Apply(oarlock.Entry{Command: earlyModel.Encode(&Card{Name: "ada"})})
	require.Equal(t, "\x92\xa0\xc4\x05\x0a\x03ada", string(answer))
	require.Contains(t, panicOf(func() { crowdedModel.New() }), "has rows of the type pb.four")
	require.Contains(t, earlyUse, "pb.Line is used before its package is initialized")
}
