package wire

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

var exampleRules = Rules{Level: 1, Held: true, Version: 3, Schema: []string{"a", "bc"}}

func TestRulesKeepTheirEncoding(t *testing.T) {
	const rules = "9501c3c30392c40161c4026263"
	require.Equal(t, rules, hex.EncodeToString(AppendRules(nil, exampleRules)))
	at := Applied{Index: 9, Term: 2, Membership: []byte{1}, Rules: exampleRules}
	record := AppendApplied(nil, at)
	require.Equal(t, "99020902000000c4010100"+rules, hex.EncodeToString(record))
	got, err := DecodeApplied(record)
	require.NoError(t, err)
	require.Equal(t, at, got)
	require.Equal(t, exampleRules, SnapshotRules(append(appendBin(nil, record), "state"...)))

	at.Rules = LegacyRules()
	require.Equal(t, "98010902000000c4010100", hex.EncodeToString(AppendApplied(nil, at)), "releases read this record")
}

func TestNoticeIsSentOnlyInVersion4(t *testing.T) {
	m := raft.Message{Type: raft.MessageNotice, Group: 1, From: 1, To: 2, Notice: []byte{2, 0xc0}}
	require.False(t, CanSend(&m, 3))
	require.True(t, CanSend(&m, 4))
	var got raft.Message
	require.NoError(t, DecodeMessage(AppendMessage(nil, &m, 4)[FrameHeaderSize:], nil, &got))
	require.Equal(t, m, got)
}

func FuzzDecodeRules(f *testing.F) {
	f.Add(AppendRules(nil, exampleRules))
	f.Fuzz(func(t *testing.T, b []byte) {
		rules, err := DecodeRules(b)
		if err != nil {
			require.ErrorIs(t, err, ErrMalformed)
			return
		}
		require.Equal(t, b, AppendRules(nil, rules))
	})
}
