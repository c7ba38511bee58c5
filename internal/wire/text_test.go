package wire

import (
	"errors"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/raft"
)

// requireValidTexts checks every str in a decoded MessagePack value.
func requireValidTexts(t require.TestingT, value any) {
	switch v := value.(type) {
	case string:
		require.True(t, utf8.ValidString(v), "%q", v)
	case []any:
		for _, element := range v {
			requireValidTexts(t, element)
		}
	case map[string]any:
		for _, element := range v {
			requireValidTexts(t, element)
		}
	}
}

func TestEveryStrThatIsSentIsUTF8(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := string(rapid.SliceOfN(rapid.Byte(), 0, 8).Draw(t, "bytes")) +
			strings.Repeat(rapid.SampledFrom([]string{"a", "é", "€", "𝄞", "a\xff"}).Draw(t, "unit"),
				rapid.SampledFrom([]int{0, 5, 100, 5000}).Draw(t, "repeat"))
		err := errors.New(text)
		status := ClientStatus{Store: []byte(text), Troubles: []string{text}, Groups: []ClientGroup{{Fenced: text, Term: 7}}}
		statusResponse, encodeErr := AppendClientValue(nil, 1, status)
		require.NoError(t, encodeErr)
		change := AppendClientChange(nil, raft.MembershipChange{
			Changes: []raft.Change{{Kind: raft.ChangeAddress, Member: raft.Member{ID: 1, Address: text}}},
		})
		for _, message := range [][]byte{
			AppendClientError(nil, 1, err),
			AppendClientError(nil, 1, &NotLeaderError{Leader: 2, Address: text}),
			AppendClientErrorAt(nil, 1, 5, err),
			AppendClientNotice(nil, err),
			statusResponse,
			AppendClientRequest(nil, &ClientRequest{Method: MethodChangeMembership, Body: change}),
			AppendChunkRefusal(nil, ChunkRefusal{Reason: text})[FrameHeaderSize:],
			AppendRefused(nil, &Refused{Code: RefusedBusy, Reason: text})[FrameHeaderSize:],
		} {
			var value any
			require.NoError(t, msgpack.Unmarshal(message, &value))
			requireValidTexts(t, value)
		}

		response, parseErr := ParseClientResponse(statusResponse)
		require.NoError(t, parseErr)
		var got ClientStatus
		require.NoError(t, response.ClientValue(&got))
		require.Equal(t, text, string(got.Store), "a bin is not changed")
		require.Equal(t, strings.ToValidUTF8(text, "\uFFFD"), got.Groups[0].Fenced)
		require.EqualValues(t, 7, got.Groups[0].Term)
	})
}

func TestLongTextLosesOnlyTheCharacterThatWouldBeSplit(t *testing.T) {
	require.Equal(t, "a€", validText("a€€", 6))
	require.Equal(t, "a€€", validText("a€€", 7))
	require.Equal(t, "a\uFFFDb", validText("a\xff\xfeb", 100))
}
