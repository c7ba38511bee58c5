// Package pb has the protobuf messages of the tests. To generate them again, put protoc and protoc-gen-go on the path, and run
// go generate.
package pb

//go:generate protoc --go_out=. --go_opt=paths=source_relative kinds.proto legacy.proto narrow.proto
