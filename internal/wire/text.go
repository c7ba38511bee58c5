package wire

import (
	"encoding/binary"
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/oarlock/oarlock/raft"
)

// A MessagePack str must hold UTF-8. On anything else, a standard decoder fails and loses its place in the stream.
// Error texts can quote arbitrary bytes, such as a file name, a query or a panic value, so they are repaired when sent.

// validText replaces each run of invalid bytes in s with U+FFFD. It then shortens the text to at most bytesMax bytes
// without splitting a character.
func validText(s string, bytesMax int) string {
	s = strings.ToValidUTF8(s, string(utf8.RuneError))
	if len(s) <= bytesMax {
		return s
	}
	for !utf8.RuneStart(s[bytesMax]) {
		bytesMax--
	}
	return s[:bytesMax]
}

// appendWithValidTexts appends an encoded MessagePack value, and repairs each str in it that is not UTF-8.
func appendWithValidTexts(dst, value []byte) []byte {
	for len(value) > 0 {
		t, ok := rpcReadToken(value)
		if !ok || t.size == 0 || t.size > uint64(len(value)) {
			return append(dst, value...) // Copy a malformed value unchanged; the receiver reports the error.
		}
		token := value[:t.size]
		value = value[t.size:]
		isBin := token[0] >= 0xc4 && token[0] <= 0xc6
		if t.kind != rpcString || isBin || utf8.Valid(token[t.headerBytes:]) {
			dst = append(dst, token...)
			continue
		}
		text := validText(string(token[t.headerBytes:]), math.MaxInt32)
		dst = append(binary.BigEndian.AppendUint32(append(dst, 0xdb), uint32(len(text))), text...)
	}
	return dst
}

// groupsNamedMax is the most group ids that NameGroups lists.
const groupsNamedMax = 20

// NameGroups formats group ids for a message. It lists at most groupsNamedMax of them, followed by "and N more".
func NameGroups(groups []raft.GroupID) string {
	if len(groups) > groupsNamedMax {
		return fmt.Sprintf("%v and %d more", groups[:groupsNamedMax], len(groups)-groupsNamedMax)
	}
	return fmt.Sprint(groups)
}

// NameServers returns "server 1" or "servers 1, 2, 3".
func NameServers(ids []raft.ServerID) string {
	numbers := make([]string, len(ids))
	for i, id := range ids {
		numbers[i] = strconv.FormatUint(uint64(id), 10)
	}
	if len(ids) == 1 {
		return "server " + numbers[0]
	}
	return "servers " + strings.Join(numbers, ", ")
}
