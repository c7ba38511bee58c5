// Package wire encodes and decodes oarlock's log records, the messages between servers, and the client protocol. The
// encoding is MessagePack (https://github.com/msgpack/msgpack/blob/master/spec.md). Only infrequent values, such as a
// status, use reflection. docs/spec/formats.md describes the layouts, and the golden files in testdata detect changes to
// them.
//
// Records and messages between servers have exactly one encoding: integers use their shortest form, and decoders reject
// any other. So decoding and encoding a value gives the same bytes, and servers can compare values byte by byte.
package wire
