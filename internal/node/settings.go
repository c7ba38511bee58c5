package node

import (
	"slices"
	"strings"
)

// IsSharedSetting reports whether a key of the configuration should have the same value on all servers.
func IsSharedSetting(key string) bool {
	table, _, _ := strings.Cut(key, ".")
	tables := []string{"timing", "checks", "upgrade", "limits", "sizes", "archive", "rights"}
	return key != "archive.directory" && slices.Contains(tables, table)
}
