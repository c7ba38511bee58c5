package typed

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

type ShadowedPart struct{ N int }

// shadowingState has an initial value that the encoding of 0.2.0 loses.
type shadowingState struct {
	ShadowedPart
	N int
}

func TestRestoredEmptyStateEqualsAFreshOneAfterTheFirstSchema(t *testing.T) {
	empty := &shadowingState{ShadowedPart{1}, 2}
	c, err := NewCodec(reflect.ValueOf(empty), reflect.TypeFor[int](), reflect.TypeFor[int]())
	require.NoError(t, err)
	fresh, _ := c.NewState()
	restored, _ := c.NewState()
	require.NoError(t, fresh.SetSchema(0, nil))
	require.NoError(t, restored.SetSchema(0, nil))
	data, err := restored.Snapshot()
	require.NoError(t, err)
	require.NoError(t, restored.Restore(data))
	require.NoError(t, fresh.ChangeSchema(c.Schema()))
	require.NoError(t, restored.ChangeSchema(c.Schema()))
	require.Equal(t, fresh.Read(), restored.Read())
}
