package wire

import (
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// A new method must be given a right explicitly, and docs/spec/client-protocol.md must list the same right.
func TestEveryMethodsRightMatchesTheDocumentation(t *testing.T) {
	page, err := os.ReadFile("../../docs/spec/client-protocol.md")
	require.NoError(t, err)
	named := make(map[string]string)
	for _, row := range regexp.MustCompile(`(?m)^\| (none|read|feed|write|admin) \| (.+) \|$`).FindAllStringSubmatch(string(page), -1) {
		for _, method := range regexp.MustCompile("`([a-z_]+)`").FindAllStringSubmatch(row[2], -1) {
			named[method[1]] = row[1]
		}
	}
	words := map[Right]string{RightNone: "none", RightRead: "read", RightWrite: "write", RightAdmin: "admin"}
	used := 0
	for m := MethodHello; m <= MethodLast; m++ {
		if methodNames[m] == "" {
			continue
		}
		used++
		require.NotZero(t, methodRights[m], "%s needs no right: add it to methodRights", m)
		word := words[m.Right()]
		if m.ReadsFeed() {
			word = "feed"
		}
		require.Equal(t, word, named[m.String()], "%s, on the page", m)
	}
	require.Len(t, named, used)
	require.Equal(t, RightAdmin, Method(0).Right(), "an unknown method")
	require.Equal(t, RightAdmin, (MethodLast + 1).Right(), "an unknown method")
}
