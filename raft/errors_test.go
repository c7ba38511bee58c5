package raft

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReasonErrorKeepsTheReasonSeparateFromTheError(t *testing.T) {
	one := Membership{Voters: []Member{{ID: 1, Store: StoreID{1}, Address: "one:1"}}}
	remove := Change{Kind: ChangeRemove, Member: Member{ID: 1}}
	_, err := one.After([]Change{remove, remove})
	require.ErrorIs(t, err, ErrChange)
	var r *ReasonError
	require.True(t, errors.As(err, &r))
	require.Contains(t, r.Reason.Error(), "server 1 ")
	require.NotContains(t, r.Reason.Error(), ErrChange.Error())
	require.Equal(t, ErrChange.Error()+": "+r.Reason.Error(), err.Error())
}
