package raft_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/raft"
)

// textFields has a field of each type that is a string in JSON.
type textFields struct {
	Cluster raft.ClusterID
	Store   raft.StoreID
	Role    raft.Role
	State   raft.ProgressState
	Reason  raft.Refusal
}

func TestJSONDecodingAcceptsNamesAndNumbers(t *testing.T) {
	want := textFields{raft.ClusterID{1, 0xab}, raft.StoreID{15: 0xff}, raft.RoleLeader, raft.ProgressSnapshot, raft.RefusalRemoved}
	text, err := json.Marshal(want)
	require.NoError(t, err)
	require.JSONEq(t, `{"Cluster": "01ab0000-0000-0000-0000-000000000000", "Store": "00000000-0000-0000-0000-0000000000ff",
		"Role": "leader", "State": "snapshot", "Reason": "not a member"}`, string(text))
	numbers := `{"Cluster": [1,171,0,0,0,0,0,0,0,0,0,0,0,0,0,0], "Store": [ 0,0,0,0,0,0,0,0,0,0,0,0,0,0,0, 255 ], "Role": 3, "State": 2, "Reason": 4}`
	for _, form := range []string{string(text), numbers} {
		got := textFields{}
		require.NoError(t, json.Unmarshal([]byte(form), &got))
		require.Equal(t, want, got)
		require.NoError(t, json.Unmarshal([]byte(`{"Cluster": null, "Role": null}`), &got))
		require.Equal(t, want, got, "null changes nothing, as everywhere in JSON")
	}
}

func TestJSONDecodingRejectsInvalidIDsAndNames(t *testing.T) {
	for _, bad := range []string{
		`{"Cluster": "01ab"}`, `{"Cluster": [1, 2]}`, `{"Cluster": [256,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0]}`, `{"Store": 7}`, `{"Store": {}}`,
		`{"Role": "king"}`, `{"Role": 256}`, `{"Role": true}`, `{"State": []}`,
	} {
		var got textFields
		require.Error(t, json.Unmarshal([]byte(bad), &got), bad)
		require.Equal(t, textFields{}, got, bad)
	}
}

func TestJSONMapKeysAreDecodedFromNamesAndNumbers(t *testing.T) {
	var roles map[raft.Role]int
	require.NoError(t, json.Unmarshal([]byte(`{"leader": 1, "0": 2}`), &roles))
	require.Equal(t, map[raft.Role]int{raft.RoleLeader: 1, raft.RoleFollower: 2}, roles)

	want, got := map[raft.StoreID]int{{1, 2}: 3}, map[raft.StoreID]int{}
	text, err := json.Marshal(want)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &got))
	require.Equal(t, want, got)
}

// checkEncodings checks that value is written to MessagePack like its underlying value plain, and that every form
// which a release wrote is decoded to value.
func checkEncodings[T fmt.Stringer](t require.TestingT, value T, plain any) {
	want, err := msgpack.Marshal(plain)
	require.NoError(t, err)
	written, err := msgpack.Marshal(value)
	require.NoError(t, err)
	require.Equal(t, want, written)

	for _, form := range []any{plain, value.String(), []byte(value.String())} {
		for _, compact := range []bool{false, true} {
			var data bytes.Buffer
			encoder := msgpack.NewEncoder(&data)
			encoder.UseCompactInts(compact)
			require.NoError(t, encoder.Encode(form))
			var got T
			require.NoError(t, msgpack.Unmarshal(data.Bytes(), &got))
			require.Equal(t, value, got)
		}
	}

	text, err := json.Marshal(value)
	require.NoError(t, err)
	var got T
	require.NoError(t, json.Unmarshal(text, &got))
	require.Equal(t, value, got)
}

func TestIDsAndEnumsAreDecodedFromEveryReleasedForm(t *testing.T) {
	for role := range raft.RoleLeader + 1 {
		checkEncodings(t, role, uint8(role))
	}
	for state := range raft.ProgressSnapshot + 1 {
		checkEncodings(t, state, uint8(state))
	}
	for number := range 1 << 8 {
		checkEncodings(t, raft.Refusal(number), uint8(number))
	}
	rapid.Check(t, func(t *rapid.T) {
		id := [16]byte(rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "id"))
		checkEncodings(t, raft.ClusterID(id), id)
		checkEncodings(t, raft.StoreID(id), id)
	})
}

func TestMsgpackDecodingAcceptsAnyIntegerWidthInRange(t *testing.T) {
	for _, number := range []int64{-1 << 40, -200, -100, -1, 0, 3, 127, 128, 255, 256, 1 << 40} {
		forms := []any{number, uint64(number)}
		if int64(int16(number)) == number {
			forms = append(forms, int16(number), uint16(number), int32(number), uint32(number))
		}
		if int64(int8(number)) == number {
			forms = append(forms, int8(number))
		}
		for _, form := range forms {
			data, err := msgpack.Marshal(form)
			require.NoError(t, err)
			var got raft.Role
			if err := got.UnmarshalMsgpack(data); number < 0 || number > 255 {
				require.Error(t, err, "%T %d", form, form)
			} else {
				require.NoError(t, err, "%T %d", form, form)
				require.EqualValues(t, number, got)
			}
		}
	}
}

func TestMsgpackDecodingRejectsTruncatedAndMistypedValues(t *testing.T) {
	var invalid [][]byte
	for _, value := range []any{raft.StoreID{1}, raft.RoleLeader, "leader", uint32(1)} {
		data, err := msgpack.Marshal(value)
		require.NoError(t, err)
		for length := range data {
			invalid = append(invalid, data[:length])
		}
		invalid = append(invalid, append(data, 0))
	}
	for _, value := range []any{true, 1.5, "king", make([]byte, 15), make([]byte, 36), []int{1}} {
		data, err := msgpack.Marshal(value)
		require.NoError(t, err)
		invalid = append(invalid, data)
	}
	for _, data := range invalid {
		var got textFields
		require.Error(t, got.Store.UnmarshalMsgpack(data), "%x", data)
		require.Error(t, got.Role.UnmarshalMsgpack(data), "%x", data)
		require.Zero(t, got)
	}
}
