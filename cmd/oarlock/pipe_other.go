//go:build !unix

package main

// hasLostReader always returns false, because on this system only a write can detect a closed pipe.
func hasLostReader(uintptr) bool { return false }
