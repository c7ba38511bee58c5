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

// WithoutUnusedRights deletes rights.feed from shared settings that list no client, and returns them. The key has no effect
// there, and 0.10.0 reports another default for it.
func WithoutUnusedRights(settings map[string]string) map[string]string {
	listed := settings["rights.read"] + settings["rights.write"] + settings["rights.admin"] + strings.TrimPrefix(settings["rights.feed"], "*")
	if listed == "" {
		delete(settings, "rights.feed")
	}
	return settings
}

// CopiedMark is the line directly above a shared setting that `oarlock join` has copied into a file. The file may set
// that key again. Users' files have this text, so it must never change (design/operations.md#shared-settings).
const CopiedMark = "# copied by oarlock join"
