package rollback

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDroppedFieldsAreFoundInTheSchemasOfBothLanguages(t *testing.T) {
	for _, c := range []struct{ name, stored, program, want string }{
		{"a column", "state struct;state.T table[int]struct;state.T[].Old int64;state.T[].New int64", "state struct;state.T table[int]struct;state.T[].New int64", "state.T[].Old"},
		{"only the outer field", "state struct;state.A []struct;state.A[].B int;state.AB int", "state struct", "state.A state.AB"},
		{"a name that differs in case", "state struct;state.Id int", "state struct;state.ID int", "state.Id"},
		{"a command", "state struct;command struct;command.Old int;result:state.X int", "state struct", ""},
		{"atomic commands", "state struct;state.oarlock:atomic bool", "state struct", ""},
		{"a program without a schema", "state struct;state.A int", "", ""},
		{"a Python field", "state object;state field=MaxCount;state.MaxCount int;state field=oarlock:atomic", "state object", "state.max_count"},
		{"an attribute", "state object;state attribute=_seen;state attributes=stored", "state object", "state._seen"},
		{"an attribute that got a type", "state object;state attribute=max_count", "state object;state field=MaxCount;state.MaxCount int", ""},
		{"a widened type", "state object;state.P object;state.P.N int", "state object;state.P union;state.P|Card.N int", ""},
		{"a field of one member", "state object;state.P union;state.P|Card.N int;state.P|Bank.N int", "state object;state.P union;state.P|Bank.N int", "state.p|Card.n"},
	} {
		items := func(text string) [][]string {
			return [][]string{strings.FieldsFunc(text, func(r rune) bool { return r == ';' })}
		}
		require.Equal(t, c.want, strings.Join(droppedFields(items(c.stored), items(c.program)), " "), c.name)
	}
}
