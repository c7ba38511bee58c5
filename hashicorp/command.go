package hashicorp

import (
	"bytes"
	"encoding/binary"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/oarlock/oarlock"
)

// A command is commandMagic, a callID, the time in nanoseconds since 1970 or 0, the length of the extensions in 4
// bytes, the extensions, and the data. Numbers are big-endian. Stored logs contain this format, so it must never
// change.
const (
	commandMagic = "\xc1hc\x01"

	callOffset      = len(commandMagic)
	timeOffset      = callOffset + len(callID{})
	extensionOffset = timeOffset + 8
	headerBytes     = extensionOffset + 4
)

// callID identifies a call of Machine.Apply or Machine.Read. It is zero if no call waits.
type callID [16]byte

var errNotACommand = errors.New("hashicorp: not a command for a raft.FSM: propose it with Machine.Apply, or wrap it with hashicorp.Encode")

// Encode returns the command that makes every FSM receive the Data, Extensions and AppendedAt of log. Use it to propose through a
// client.Client. Such a client does not get the FSM's response: the command's result is the entry's index, as 8 big-endian bytes.
func Encode(log raft.Log) []byte { return encode(log, callID{}) }

func encode(log raft.Log, call callID) []byte {
	var nanos int64
	if !log.AppendedAt.IsZero() {
		nanos = log.AppendedAt.UnixNano()
	}
	command := make([]byte, 0, headerBytes+len(log.Extensions)+len(log.Data))
	command = append(append(command, commandMagic...), call[:]...)
	command = binary.BigEndian.AppendUint64(command, uint64(nanos))
	command = binary.BigEndian.AppendUint32(command, uint32(len(log.Extensions)))
	return append(append(command, log.Extensions...), log.Data...)
}

// Decode returns the raft.Log that the FSM receives for an entry, such as the Entry of a feed's item. The caller owns the result.
func Decode(entry oarlock.Entry) (*raft.Log, error) {
	extensions, data, err := splitCommand(entry.Command)
	if err != nil {
		return nil, err
	}
	// Copy the slices, because an FSM may keep them and the entry's bytes are reused.
	log := &raft.Log{Index: entry.Index, Term: entry.Term, Type: raft.LogCommand, Data: own(data), Extensions: own(extensions)}
	if nanos := int64(binary.BigEndian.Uint64(entry.Command[timeOffset:])); nanos != 0 {
		log.AppendedAt = time.Unix(0, nanos).UTC() // Use UTC, because the servers may be in different time zones.
	}
	return log, nil
}

func splitCommand(command []byte) (extensions, data []byte, err error) {
	if len(command) < headerBytes || string(command[:callOffset]) != commandMagic {
		return nil, nil, errNotACommand
	}
	rest, n := command[headerBytes:], binary.BigEndian.Uint32(command[extensionOffset:])
	if uint64(n) > uint64(len(rest)) {
		return nil, nil, errNotACommand
	}
	return rest[:n], rest[n:], nil
}

func own(b []byte) []byte {
	if len(b) == 0 {
		return nil
	}
	return bytes.Clone(b)
}
