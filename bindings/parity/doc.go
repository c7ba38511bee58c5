// Package parity tests that a server has the same features in Go, C and Python. It contains only tests, which run
// small member programs as real processes. README.md describes the protocol of these programs.
package parity
