package server

import (
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// electionText describes the election progress of a server without a leader, or why the server starts no election. The
// text is empty if there is a leader.
func electionText(st GroupStatus) string {
	switch {
	case st.Leader != 0:
		return ""
	case st.Fenced != nil:
		return "starts no election: it has stopped after a failure"
	case st.Candidacy != raft.CandidacyOpen:
		return "starts no election: " + candidacyText(st.Candidacy)
	case len(st.Votes) == 0:
		return "starts an election if no leader appears"
	}
	texts := make([]string, 0, len(st.Votes))
	for _, v := range st.Votes {
		answer := "has not answered"
		if v.Answered && v.Granted {
			answer = "agreed"
		} else if v.Answered {
			answer = "refused"
		}
		texts = append(texts, "server "+strconv.FormatUint(uint64(v.ID), 10)+" "+answer)
	}
	return "asks for votes: " + strings.Join(texts, ", ")
}

func candidacyText(c raft.Candidacy) string {
	switch c {
	case raft.CandidacyUnborn:
		return "it is waiting for the initial members or waiting to be added to the group"
	case raft.CandidacyLostLog:
		return "its store has lost data that it had acknowledged"
	case raft.CandidacyRemoved:
		return "it was removed from the group"
	case raft.CandidacyNoVoter:
		return "it is not a voter"
	case raft.CandidacyRestoring:
		return "its state machine is being restored from a snapshot"
	case raft.CandidacyNeedSnapshot:
		return "its state machine cannot be restored without a leader's snapshot"
	case raft.CandidacyStorageHung:
		return "its disk does not respond"
	}
	return "unknown reason: " + strconv.Itoa(int(c))
}
