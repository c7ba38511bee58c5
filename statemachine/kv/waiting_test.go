package kv

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
)

func TestWaitingQueriesTellAnEmptyValueFromAMissingKey(t *testing.T) {
	m, key := New(), []byte("k")
	waits := func(query []byte) bool {
		result, err := m.Query(query)
		if err != nil {
			require.Equal(t, statemachine.NotYet("k"), err)
			return true
		}
		plain, _ := m.Query(Get(key))
		require.Equal(t, plain, result)
		return false
	}
	all := func() []bool {
		return []bool{waits(GetMissing(key)), waits(GetChanged(key, nil)), waits(GetChanged(key, []byte{})), waits(GetChanged(key, []byte("v")))}
	}
	require.Equal(t, []bool{false, true, false, false}, all())
	m.Apply(statemachine.Entry{Command: Put(key, nil)})
	require.Equal(t, []bool{true, false, true, false}, all())
	m.Apply(statemachine.Entry{Command: Put(key, []byte("v"))})
	require.Equal(t, []bool{true, false, false, true}, all())
}
