package kv

import "math"

// Size limits. They affect the results of commands, so they are the same on every server and in every version.
const (
	// KeyBytesMax is the maximum length of a key.
	KeyBytesMax = 4 << 10
	// ValueBytesMax is the maximum length of a value. With the default server limits, a key and a value of maximum
	// length fit together in one command or query result.
	ValueBytesMax = 1 << 20
	// ScanBytesMax limits the total size of the keys and values returned by one Scan. The first pair is returned even
	// if it exceeds the limit.
	ScanBytesMax = 1 << 20
	// ScanLimitMax is the maximum number of key-value pairs returned by one Scan.
	ScanLimitMax = 10_000
)

const (
	opPut              = 1
	opAppend           = 2
	opCompareAndSet    = 3
	opDelete           = 4
	opCompareAndDelete = 5
)

const (
	queryGet   = 1
	queryScan  = 2
	queryCount = 3
	queryHash  = 4

	queryGetChanged = 5
	queryGetMissing = 6
	queryScanExpiry = 7
)

// command is a decoded command. Its slices share memory with the encoded command.
type command struct {
	op       int64
	key      []byte
	expected []byte // the value to compare with; nil means that the key must not exist
	value    []byte
	ttl      int64 // the key's lifetime in nanoseconds; 0 means no expiry
}

// Put encodes a command that sets key to value, with no expiry.
func Put(key, value []byte) []byte { return PutExpiring(key, value, 0) }

// PutExpiring is like Put, but the key expires after ttl nanoseconds of cluster time. A ttl of 0 means no expiry.
func PutExpiring(key, value []byte, ttl int64) []byte {
	b := make([]byte, 0, 24+len(key)+len(value))
	b = appendArray(b, 4)
	b = appendUint(b, opPut)
	b = appendBin(b, key)
	b = appendBin(b, value)
	return appendInt(b, ttl)
}

// Append encodes a command that appends value to the value of a key. If the key does not exist, it is set to value.
func Append(key, value []byte) []byte {
	b := make([]byte, 0, 16+len(key)+len(value))
	b = appendArray(b, 3)
	b = appendUint(b, opAppend)
	b = appendBin(b, key)
	return appendBin(b, value)
}

// CompareAndSet encodes a command that sets key to value if the current value equals expected. A nil expected requires
// that the key does not exist. An empty, non-nil expected requires that the current value is empty.
func CompareAndSet(key, expected, value []byte) []byte {
	return CompareAndSetExpiring(key, expected, value, 0)
}

// CompareAndSetExpiring is like CompareAndSet, but the key expires after ttl nanoseconds of cluster time. Pass nil as
// expected to acquire a lock that is released automatically.
func CompareAndSetExpiring(key, expected, value []byte, ttl int64) []byte {
	b := make([]byte, 0, 29+len(key)+len(expected)+len(value))
	b = appendArray(b, 5)
	b = appendUint(b, opCompareAndSet)
	b = appendBin(b, key)
	b = appendBinOrNil(b, expected)
	b = appendBin(b, value)
	return appendInt(b, ttl)
}

// Delete encodes a command that deletes a key.
func Delete(key []byte) []byte {
	b := make([]byte, 0, 8+len(key))
	b = appendArray(b, 2)
	b = appendUint(b, opDelete)
	return appendBin(b, key)
}

// CompareAndDelete encodes a command that deletes key if its value equals expected. Use it to release a lock only if
// you still hold it.
func CompareAndDelete(key, expected []byte) []byte {
	b := make([]byte, 0, 16+len(key)+len(expected))
	b = appendArray(b, 3)
	b = appendUint(b, opCompareAndDelete)
	b = appendBin(b, key)
	return appendBin(b, expected)
}

// parseCommand decodes a command and checks its size limits. A code other than CodeOK is the reason for rejecting the
// command.
func parseCommand(encoded []byte) (c command, code Code) {
	r := msgpackReader{rest: encoded}
	n := r.readArrayLen()
	c.op = r.readInt()
	if r.failed {
		return c, CodeBadCommand
	}
	fields := 0
	switch c.op {
	case opPut:
		fields = 4
		c.key, c.value, c.ttl = r.readBytes(), r.readBytes(), r.readInt()
	case opAppend:
		fields = 3
		c.key, c.value = r.readBytes(), r.readBytes()
	case opCompareAndSet:
		fields = 5
		c.key, c.expected, c.value, c.ttl = r.readBytes(), r.readBytesOrNil(), r.readBytes(), r.readInt()
	case opDelete:
		fields = 2
		c.key = r.readBytes()
	case opCompareAndDelete:
		fields = 3
		c.key, c.expected = r.readBytes(), r.readBytes()
	default:
		return c, CodeUnknownCommand
	}
	switch {
	case n != fields || !r.consumedAll() || c.ttl < 0:
		return c, CodeBadCommand
	case len(c.key) > KeyBytesMax || len(c.value) > ValueBytesMax:
		return c, CodeTooLarge
	}
	return c, CodeOK
}

// expiryTime returns the time at which a ttl that starts at now ends. It returns 0 if the key never expires.
func expiryTime(now, ttl int64) int64 {
	switch {
	case ttl == 0:
		return 0
	case ttl > math.MaxInt64-max(now, 0):
		return math.MaxInt64
	}
	return now + ttl
}

// Get encodes a query for the value of a key.
func Get(key []byte) []byte {
	b := make([]byte, 0, 8+len(key))
	b = appendArray(b, 2)
	b = appendUint(b, queryGet)
	return appendBin(b, key)
}

// Scan encodes a query for up to limit key-value pairs in the range [from, to). A nil upper bound means that the range
// is unbounded. The result indicates whether more keys remain. To fetch them, append a zero byte to the last returned
// key and scan again from there.
func Scan(from, to []byte, limit int) []byte { return encodeScan(queryScan, from, to, limit) }

// ScanWithExpiry is like Scan, but each value in the result follows 8 bytes: the cluster time at which its key expires, in
// big-endian order, or 0 for never. Releases up to 0.10.0 answer it with ErrBadQuery.
func ScanWithExpiry(from, to []byte, limit int) []byte {
	return encodeScan(queryScanExpiry, from, to, limit)
}

func encodeScan(kind uint64, from, to []byte, limit int) []byte {
	b := make([]byte, 0, 20+len(from)+len(to))
	b = appendArray(b, 4)
	b = appendUint(b, kind)
	b = appendBin(b, from)
	b = appendBinOrNil(b, to)
	return appendInt(b, int64(limit))
}

// Count encodes a query for the number of keys in the range [from, to). A nil upper bound means that the range is
// unbounded. Counting the whole store takes constant time. Counting a smaller range visits each key in it, but does not
// delay commands.
func Count(from, to []byte) []byte {
	b := make([]byte, 0, 16+len(from)+len(to))
	b = appendArray(b, 3)
	b = appendUint(b, queryCount)
	b = appendBin(b, from)
	return appendBinOrNil(b, to)
}

// HashOf encodes a query for the hash of the whole state, and the number of keys.
func HashOf() []byte { return appendUint(appendArray(nil, 1), queryHash) }

// PrefixRange returns the range of all keys that begin with prefix, for Scan and Count. The results do not share memory
// with prefix.
func PrefixRange(prefix []byte) (from, to []byte) {
	from = append([]byte{}, prefix...)
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] != 0xff {
			to = append([]byte{}, prefix[:i+1]...)
			to[i]++
			return from, to
		}
	}
	return from, nil
}
