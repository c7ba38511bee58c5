package kv

import (
	"encoding/hex"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
)

var (
	documentedBlock   = regexp.MustCompile("(?ms)^```kv\n(.*?)^```")
	documentedExample = regexp.MustCompile(`(?m)^> ([0-9a-f]+) (propose|query) .*\n< ([0-9a-f]+) `)
)

// This test executes the examples in docs/spec/client-protocol.md, which authors of clients in other languages rely on.
func TestDocumentedCommandsAndQueriesGiveTheirResults(t *testing.T) {
	text, err := os.ReadFile("../../docs/spec/client-protocol.md")
	require.NoError(t, err)
	block := documentedBlock.FindSubmatch(text)
	require.NotNil(t, block, "the page has no examples")
	m := New()
	kinds := map[string]bool{}
	for i, example := range documentedExample.FindAllStringSubmatch(string(block[1]), -1) {
		request, err := hex.DecodeString(example[1])
		require.NoError(t, err, example[0])
		var result []byte
		if example[2] == "propose" {
			result = m.Apply(statemachine.Entry{Index: uint64(i + 1), Command: request})
		} else {
			result, err = m.Query(request)
			require.NoError(t, err, example[0])
		}
		require.Equal(t, example[3], hex.EncodeToString(result), example[0])
		kinds[example[2]+example[1][2:4]] = true
	}
	require.Len(t, kinds, 9, "every command and query has an example")
}
