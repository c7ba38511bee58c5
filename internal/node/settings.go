package node

import (
	"slices"
	"strings"
)

// IsSharedSetting reports whether a key of the configuration should have the same value on all servers.
func IsSharedSetting(key string) bool {
	table, _, _ := strings.Cut(key, ".")
	tables := []string{"timing", "checks", "limits", "sizes", "archive", "rights"}
	return key == "cluster.shards_follow_voters" || key != "archive.directory" && slices.Contains(tables, table)
}

// CopiedMark is the line directly above a shared setting that `oarlock join` has copied into a file. The file may set
// that key again. Users' files have this text, so it must never change (design/operations.md#shared-settings).
const CopiedMark = "# copied by oarlock join"
