package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const twoMembers = `[cluster]
id = "0123456789abcdef0123456789abcdef"
[[member]]
id = 1
address = "127.0.0.1:1"
data = "1"
%s
[[member]]
id = 2
address = "127.0.0.1:2"
data = "2"
name = "two"
`

func TestEveryNotationOfTagsIsReadAndWrittenBack(t *testing.T) {
	want := Profile{Name: "né", Tags: map[string]string{"api": `a,"b"`, "k8s.zone": "z"}}
	for _, tags := range []string{
		`tags = { api = 'a,"b"', "k8s.zone" = "z" }`,
		"tags.api = 'a,\"b\"'\ntags.k8s.zone = 'z'",
		"[member.tags]\napi = 'a,\"b\"'\n'k8s.zone' = 'z'",
	} {
		c, err := Parse("c.toml", fmt.Appendf(nil, twoMembers, "name = 'né'\n"+tags))
		require.NoError(t, err)
		var text strings.Builder
		require.NoError(t, c.Encode(&text))
		again, err := Parse("c.toml", []byte(text.String()))
		require.NoError(t, err)
		require.Equal(t, []Profile{want, {Name: "two"}}, []Profile{again.Profile(1), again.Profile(2)})

		clone := c.Clone()
		require.NoError(t, clone.Set("member.1.tags.api", ""))
		require.Equal(t, map[string]string{"k8s.zone": "z"}, clone.Profile(1).Tags)
		require.Equal(t, want, c.ServerOptions(c.Members[0], nil).Profile)
	}
}

func TestWrongProfileIsBlamedOnItsLine(t *testing.T) {
	for line, want := range map[string]string{
		`tags = ["a"]`:           "c.toml:7: member.tags: must be a table of strings",
		`tags = { port = 80 }`:   "c.toml:7: member.tags.port: must be written as a string",
		`tags = { "a b" = "c" }`: "c.toml:7: member.tags.a b: the key",
		`name = "a\nb"`:          "c.toml:7: member.name: the name",
		`name = "two"`:           "c.toml:12: member.2.name: servers 1 and 2 have the same name",
		"[pod]\nname = '{name}'": "has a name or tags, but no volume",
	} {
		_, err := Parse("c.toml", fmt.Appendf(nil, twoMembers, line))
		require.ErrorContains(t, err, want)
	}
}

func TestPodInsertsItsNameIntoItsProfile(t *testing.T) {
	t.Setenv("OARLOCK_NAME", "shop-1")
	c, err := Parse("c.toml", fmt.Appendf(nil, "[cluster]\ninsecure = true\n[pod]\nvolume = %q\naddress = '{name}.shop:7101'\n"+
		"name = '{name}'\ntags = { api = '{name}.shop:80' }", t.TempDir()))
	require.NoError(t, err)
	var text strings.Builder
	require.NoError(t, c.Encode(&text))
	require.Contains(t, text.String(), `tags = { api = "{name}.shop:80" }`)
	require.Equal(t, Profile{Name: "shop-1", Tags: map[string]string{"api": "shop-1.shop:80"}}, c.Profile(2))
}
