// Package storedir contains the code shared by all directory-based logs: the identity file, the directory lock,
// owner-only permissions, the disk reserve, the Fence that blocks writes after the first failure, and the SyncMarker
// that records the last acknowledged save. File access goes through a vfs.FS so that tests can substitute a simulated
// disk.
package storedir
