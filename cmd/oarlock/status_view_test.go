package main

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/server"
)

// groupStatusTypes has the types that embed wire.GroupDetails, and the number of their other fields.
var groupStatusTypes = map[reflect.Type]int{
	reflect.TypeFor[server.GroupStatus](): 27,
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

// adviceForDetail says how to correct a field of wire.GroupDetails. It returns "" if the field is correct.
func adviceForDetail(detail reflect.StructField, help, protocol string) string {
	keyOf := func(f reflect.StructField, codec string) string { return strings.Split(f.Tag.Get(codec), ",")[0] }
	key := keyOf(detail, "msgpack")
	if key == "" || key != keyOf(detail, "json") {
		return "give it the same key for msgpack and JSON"
	}
	for outer := range groupStatusTypes {
		for f := range outer.Fields() {
			if f.Name == detail.Name || keyOf(f, "json") == key || keyOf(f, "msgpack") == key {
				return "rename it, because " + outer.String() + " already uses its name or key"
			}
		}
	}
	if !strings.Contains(help, " "+key) || !strings.Contains(protocol, "`"+key+"`") {
		return "describe it in statusJSONHelp and in docs/spec/client-protocol.md"
	}
	return ""
}

func TestGroupDetailsAreVisibleAndDocumented(t *testing.T) {
	advice := func(name string, tag reflect.StructTag) string {
		return adviceForDetail(reflect.StructField{Name: name, Tag: tag}, " scrub", "`scrub`")
	}
	require.Empty(t, advice("Scrub", `json:"scrub" msgpack:"scrub"`))
	require.Contains(t, advice("Scrub", `msgpack:"scrub"`), "the same key")
	require.Contains(t, advice("Term", `json:"scrub" msgpack:"scrub"`), "rename")
	require.Contains(t, advice("Scrub", `json:"term" msgpack:"term"`), "rename")
	require.Contains(t, advice("Other", `json:"other" msgpack:"other"`), "describe")

	protocol, err := os.ReadFile("../../docs/spec/client-protocol.md")
	require.NoError(t, err)
	for detail := range reflect.TypeFor[wire.GroupDetails]().Fields() {
		require.Empty(t, adviceForDetail(detail, statusJSONHelp, string(protocol)), detail.Name)
	}
}
