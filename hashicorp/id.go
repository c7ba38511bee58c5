package hashicorp

import (
	"crypto/sha256"
	"encoding/binary"
	"strconv"

	"github.com/hashicorp/raft"

	"github.com/oarlock/oarlock"
)

// ID returns the oarlock id for a string id, the same in every process and version. A decimal number from 1 to 2^32 - 1
// without leading zeros keeps its value. Any other string gets a number from 2^48 to 2^49 - 1, taken from its SHA-256.
// Set Options.Name to the string, so that Status.Profiles maps the number back to the string.
func ID(id raft.ServerID) oarlock.ServerID {
	if n, err := strconv.ParseUint(string(id), 10, 32); err == nil && id[0] != '0' {
		return oarlock.ServerID(n)
	}
	sum := sha256.Sum256([]byte(id))
	return oarlock.ServerID(1<<48 | binary.BigEndian.Uint64(sum[:])>>16)
}
