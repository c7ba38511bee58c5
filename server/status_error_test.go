package server

import (
	"encoding/json"
	"errors"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStatusErrorsAreStringsInJSON(t *testing.T) {
	st := Status{Err: newStatusError(io.ErrUnexpectedEOF), Groups: []GroupStatus{{Fenced: newStatusError(errors.New("my own words")), NoSnapshot: newStatusError(nil)}}}
	text, err := json.Marshal(st)
	require.NoError(t, err)
	var read struct {
		Err    string
		Groups []struct{ Fenced, NoSnapshot *string }
	}
	require.NoError(t, json.Unmarshal(text, &read))
	require.Equal(t, "unexpected EOF", read.Err)
	require.Equal(t, "my own words", *read.Groups[0].Fenced)
	require.Nil(t, read.Groups[0].NoSnapshot)
	require.NoError(t, st.Groups[0].NoSnapshot)
	require.ErrorIs(t, st.Err, io.ErrUnexpectedEOF)
}
