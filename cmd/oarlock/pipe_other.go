//go:build !unix

package main

// hasLostReader reports false, because on this system only a write notices a closed pipe.
func hasLostReader(uintptr) bool { return false }
