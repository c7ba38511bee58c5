// Package rules contains only tests. They enforce the repository's rules: which packages may import which, what
// package raft may use, how long a file may be, and that the documentation matches the source tree. .golangci.yml
// repeats the rules that a linter can check, but these tests need only the Go toolchain.
package rules
