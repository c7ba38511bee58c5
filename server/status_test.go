package server

import (
	"encoding/json"
	"errors"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
)

func TestStatusDescribesTheElectionWithoutALeader(t *testing.T) {
	votes := []raft.VoteStatus{{ID: 2, Answered: true}, {ID: 3}, {ID: 4, Answered: true, Granted: true}}
	for want, st := range map[string]GroupStatus{
		"": {Status: raft.Status{Leader: 2, Candidacy: raft.CandidacyNoVoter}},
		"starts an election if no leader appears":                                      {},
		"starts no election: it has stopped after a failure":                           {Fenced: errors.New("disk")},
		"starts no election: it is not a voter":                                        {Status: raft.Status{Candidacy: raft.CandidacyNoVoter, Votes: votes}},
		"asks for votes: server 2 refused, server 3 has not answered, server 4 agreed": {Status: raft.Status{Votes: votes}},
	} {
		require.Equal(t, want, electionText(st))
	}
	said := make(map[string]bool)
	for c := raft.CandidacyNotBootstrapped; c <= raft.CandidacyWitness; c++ {
		require.NotContains(t, candidacyText(c), "unknown reason", "reason %d has no words", c)
		said[candidacyText(c)] = true
	}
	require.Len(t, said, int(raft.CandidacyWitness), "two reasons read alike")
}

func TestStatusErrorsAreStringsInJSON(t *testing.T) {
	st := Status{Err: replica.NewStatusError(io.ErrUnexpectedEOF), Groups: []GroupStatus{{Fenced: replica.NewStatusError(errors.New("my own words")), NoSnapshot: replica.NewStatusError(nil)}}}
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
