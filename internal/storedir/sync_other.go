//go:build unix && !(linux && gc && (amd64 || arm64) && !purego)

package storedir

import "github.com/cockroachdb/pebble/v2/vfs"

// withYieldingSync returns file unchanged. On this platform a sync is an ordinary system call.
func withYieldingSync(file vfs.File) vfs.File { return file }
