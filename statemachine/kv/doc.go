// Package kv implements a key-value state machine with optional key expiry. It is the state machine that the oarlock
// command serves. It also demonstrates many of the optional interfaces of package statemachine.
//
// Commands and queries are MessagePack arrays. The functions of this package (Put, Get, ...) encode them; from other
// languages, use any MessagePack library. Encode keys and values as bin (str is accepted too), and integers in any
// width.
//
//	command           array                            number in the result
//	Put               [1, key, value, ttl]             1 if the key existed, else 0
//	Append            [2, key, value]                  length of the new value
//	CompareAndSet     [3, key, expected, value, ttl]   1 if it was set, else 0; expected nil: the key must not exist
//	Delete            [4, key]                         1 if the key existed, else 0
//	CompareAndDelete  [5, key, expected]               1 if it was deleted, else 0
//
//	query             array                            result
//	Get               [1, key]                         [0, value], or [1, nil] if the key does not exist
//	Scan              [2, from, to, limit]             [0, more, [key, value, key, value, ...]]
//	Count             [3, from, to]                    [0, count]
//	HashOf            [4]                              [0, hash (8 bytes), count]
//	GetChanged        [5, key, known]                  as Get, once the value differs from known; nil: once the key exists
//	GetMissing        [6, key]                         as Get, once the key does not exist
//	ScanWithExpiry    [7, from, to, limit]             as Scan, with 8 bytes before each value
//
// The result of a command is always [code, number]. If the code is CodeBadCommand, CodeUnknownCommand or CodeTooLarge,
// the command had no effect. Scan and Count cover the range [from, to); a nil upper bound means that the range is
// unbounded. Keys are sorted bytewise.
//
// A ttl is the lifetime of a key in nanoseconds of cluster time; 0 means that the key does not expire. Put and
// CompareAndSet replace the ttl of a key, Append keeps it. All servers delete an expired key at the same log entry, so
// their states stay equal.
package kv
