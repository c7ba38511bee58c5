package testcluster

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// MemoryDir is like t.TempDir, but prefers a file system in memory. It is for the snapshots and records of tests in virtual
// time, which would spend a fifth of their processor time on the disk. It may hold only a few megabytes, and no programs.
func MemoryDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "oarlock-test-")
	if err != nil { // Only Linux has that folder.
		return t.TempDir()
	}
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return dir
}
