//go:build oarlock_never

// Package genproto keeps google.golang.org/genproto in go.mod. No build compiles it, but `go mod tidy` ignores build tags.
//
// Pebble's cockroachdb/errors requires a genproto from before that module was split. That version has the same packages as
// the modules that gRPC requires today, so `go mod tidy` would fail with "ambiguous import" in an application that uses both.
package genproto

import _ "google.golang.org/genproto/protobuf/api" // It imports only google.golang.org/protobuf.
