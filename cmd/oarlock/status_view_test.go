package main

import (
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/server"
)

// groupStatusTypes has the types that embed wire.GroupDetails, and the number of their other fields.
var groupStatusTypes = map[reflect.Type]int{
	reflect.TypeFor[server.GroupStatus](): 26,
	reflect.TypeFor[wire.ClientGroup]():   32,
	reflect.TypeFor[client.GroupStatus](): 32,
	reflect.TypeFor[groupView]():          18,
}

func TestNewStatusFieldsAreInGroupDetails(t *testing.T) {
	for outer, count := range groupStatusTypes {
		require.Equal(t, count, outer.NumField()-1,
			"declare the new field in wire.GroupDetails; change this count only if no type but %s needs it", outer)
	}
}

func TestGroupDetailsAreVisibleAndDocumented(t *testing.T) {
	protocol, err := os.ReadFile("../../docs/client-protocol.md")
	require.NoError(t, err)
	keyOf := func(f reflect.StructField, codec string) string { return strings.Split(f.Tag.Get(codec), ",")[0] }
	for detail := range reflect.TypeFor[wire.GroupDetails]().Fields() {
		key := keyOf(detail, "msgpack")
		require.NotEmpty(t, key, "%s needs a msgpack key", detail.Name)
		require.Equal(t, key, keyOf(detail, "json"), "%s needs the same key in JSON", detail.Name)
		for outer := range groupStatusTypes {
			visible, _ := outer.FieldByName(detail.Name)
			require.Len(t, visible.Index, 2, "%s already has a field %s", outer, detail.Name)
			for f := range outer.Fields() {
				require.NotContains(t, []string{keyOf(f, "json"), keyOf(f, "msgpack")}, key, "%s already uses this key", outer)
			}
		}
		require.Contains(t, statusJSONHelp, " "+key, "describe the field in statusJSONHelp")
		described := slices.Contains(strings.Split(string(protocol), "`"), key)
		require.True(t, described, "describe %s in docs/client-protocol.md", key)
	}
}
