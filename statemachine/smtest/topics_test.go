package smtest_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// forgetful is a key-value store that drops the marks of one of its methods.
type forgetful struct {
	*kv.Machine
	in string
}

func (f forgetful) without(method string, call func()) {
	marks := f.MarkedTopics()
	before := *marks
	call()
	if f.in == method {
		*marks = before
	}
}

func (f forgetful) Apply(e statemachine.Entry) (result []byte) {
	f.without("Apply", func() { result = f.Machine.Apply(e) })
	return result
}

func (f forgetful) Expire(index uint64, nanos int64) {
	f.without("Expire", func() { f.Machine.Expire(index, nanos) })
}

func TestChangeWithoutAMarkIsReported(t *testing.T) {
	key := func(r *rand.Rand) []byte { return fmt.Append(nil, "key ", r.IntN(8)) }
	for method, named := range map[string]string{"": "", "Apply": "answer after command", "Expire": "answer after Expire"} {
		report, err := smtest.Check(func() statemachine.StateMachine { return forgetful{kv.New(), method} }, smtest.Options{
			Commands: 60,
			Command:  func(r *rand.Rand) []byte { return kv.PutExpiring(key(r), []byte("v"), 1e6) },
			Query: func(r *rand.Rand) []byte {
				return [][]byte{kv.GetMissing(key(r)), kv.GetChanged(key(r), nil)}[r.IntN(2)]
			},
		})
		require.NoError(t, err)
		if method == "" {
			require.NoError(t, report.Err())
			continue
		}
		require.Len(t, report.Findings, 1)
		require.Equal(t, "a change marks the topics of the queries that wait for it", report.Findings[0].Check)
		require.ErrorContains(t, report.Err(), named)
		require.ErrorContains(t, report.Err(), `the topics ["key `)
	}
}
