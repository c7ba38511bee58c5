//go:build !unix

package archive

func isMountPoint(string) bool { return false }
