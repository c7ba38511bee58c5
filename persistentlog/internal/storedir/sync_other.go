//go:build unix && !(linux && gc && (amd64 || arm64) && !purego)

package storedir

import "github.com/cockroachdb/pebble/v2/vfs"

// withYieldingSync returns the file as it is: its syncs are ordinary system calls.
func withYieldingSync(file vfs.File) vfs.File { return file }
