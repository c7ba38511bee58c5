package catalog_test

import (
	"encoding/hex"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Clients in other languages rely on the bytes in this page.
func readClientProtocol(t *testing.T) string {
	text, err := os.ReadFile("../../docs/spec/client-protocol.md")
	require.NoError(t, err)
	return string(text)
}

func TestDocumentedKeysHaveTheirShards(t *testing.T) {
	rows := regexp.MustCompile("(?m)^\\| `\"(.*)\"` \\| (`[0-9a-f]{16}` .*) \\|$").FindAllStringSubmatch(readClientProtocol(t), -1)
	require.Len(t, rows, 6)
	for _, row := range rows {
		key := []byte(row[1])
		require.Equal(t, row[2], fmt.Sprintf("`%016x` | %d | %d | %d",
			xxhash.Sum64(key), catalog.ShardOf(key, 3), catalog.ShardOf(key, 256), catalog.ShardOf(key, 16384)))
	}
}

func TestDocumentedCommandsAndQueriesHaveTheirResults(t *testing.T) {
	_, block, found := strings.Cut(readClientProtocol(t), "```catalog\n")
	require.True(t, found)
	block, _, _ = strings.Cut(block, "\n```")
	m := catalog.NewMachine(func() {})
	apply := func(c catalog.Command) { m.Apply(statemachine.Entry{Command: catalog.Encode(c)}) }
	var stores []catalog.Store
	servers := catalog.Servers{Index: 1}
	for id := raft.ServerID(1); id <= 3; id++ {
		stores = append(stores, catalog.Store{Server: id, ID: raft.StoreID{byte(id)}})
		servers.Members = append(servers.Members, catalog.Server{Store: stores[id-1], Voter: true})
	}
	apply(catalog.Command{Servers: &servers})
	for _, store := range stores {
		apply(catalog.Command{Register: &catalog.Register{Store: store, Kinds: []string{"kv"}}})
	}
	var result []byte
	for line := range strings.SplitSeq(block, "\n") {
		digits, text, _ := strings.Cut(line[1:], "| ")
		raw, err := hex.DecodeString(strings.ReplaceAll(digits, " ", ""))
		require.NoError(t, err, line)
		switch {
		case line == "!":
			var place, report catalog.Command
			for i, r := range m.State().Groups {
				leader := raft.ServerID(i + 1)
				place.Place = append(place.Place, catalog.Placement{Group: r.ID, Revision: r.Revision, Wanted: []raft.ServerID{1, 2, 3}, Leader: leader})
				report.Reports = append(report.Reports, catalog.Report{Group: r.ID, Leader: leader, Members: stores, At: wire.Position{Term: 1, Index: 1}})
			}
			apply(place)
			apply(report)
		case line[0] == '<':
			require.Equal(t, hex.EncodeToString(raw), hex.EncodeToString(result), line)
		case strings.HasPrefix(text, "propose"):
			result = m.Apply(statemachine.Entry{Command: raw})
		default:
			result, err = m.Query(raw)
			require.NoError(t, err, line)
		}
	}
}
