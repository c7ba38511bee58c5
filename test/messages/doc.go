// Package messages tests the protobuf messages and pointers of Go models: against the protobuf library, with golden data, and
// between releases. test/tables has them in its random rows too.
package messages
