package wire

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestRaisedLimitsAreOneSortedItemOfTheRules(t *testing.T) {
	rules := Rules{Level: LevelRaisedLimits, Version: 1, Schema: []string{"\x00a", "b"}, Raised: raft.GroupLimits{SessionsMax: 7, ResultBytesMax: 3 << 20}}
	record := AppendRules(nil, rules)
	require.Equal(t, "9501c3c2cf3782dace9d90000194c409006f61726c6f636b00c403010061c41b01006f61726c6f636b206c696d697473209507000000ce00300000c4020162", hex.EncodeToString(record))
	decoded, err := DecodeRules(record)
	require.NoError(t, err)
	require.Equal(t, rules, decoded)

	// Below that level, an application's item has no special meaning.
	old := Rules{Level: LevelRaisedLimits - 1, Version: 1, Schema: []string{"\x00oarlock limits x"}}
	decoded, err = DecodeRules(AppendRules(nil, old))
	require.NoError(t, err)
	require.Equal(t, old, decoded)

	old.Level = LevelRaisedLimits
	_, err = DecodeRules(AppendRules(nil, old))
	require.ErrorIs(t, err, ErrMalformed)
}
