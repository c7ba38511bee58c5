package wire

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"

	"github.com/oarlock/oarlock/raft"
)

// A running cluster mixes only with the previous release (design/upgrades.md#mixed-clusters).

// Release is the release of this source code. scripts/version.sh writes it.
const Release = "0.12.0-dev"

// PeerReleaseMin is the oldest release with which a server connects.
const PeerReleaseMin = "0.10.0"

// releaseBytesMax limits the release in a handshake, and in a refusal.
const releaseBytesMax = 64

var releaseStart = regexp.MustCompile(`^v?(\d+)\.(\d+)\.`)

// majorAndMinor returns the first two numbers of a version, or nil if they name no release.
func majorAndMinor(version string) []int {
	found := releaseStart.FindStringSubmatch(version)
	if found == nil {
		return nil
	}
	major, majorErr := strconv.Atoi(found[1])
	minor, minorErr := strconv.Atoi(found[2])
	isPlaceholder := major == 0 && minor == 0
	if majorErr != nil || minorErr != nil || isPlaceholder {
		return nil
	}
	return []int{major, minor}
}

// IsOutdated reports whether a version, such as "0.9.0", "v0.9.0" or "0.7.0-dev+3362cf49a1b2", is before PeerReleaseMin. A
// development build counts as the release that it leads to. A private tag that names no release is not outdated.
func IsOutdated(version string) bool {
	numbers := majorAndMinor(version)
	return numbers != nil && slices.Compare(numbers, majorAndMinor(PeerReleaseMin)) < 0
}

// RefuseRelease returns the refusal of a peer that runs an outdated release. Both servers show its text.
func RefuseRelease(local, peer raft.ServerID, release string) *Refused {
	return &Refused{RefusedRelease, fmt.Sprintf(
		"server %d runs oarlock %s, but server %d runs %s, which connects only to %s or later; upgrade to %s first, or stop "+
			"all servers and start them with the new release",
		peer, validText(release, releaseBytesMax), local, Release, PeerReleaseMin, PeerReleaseMin)}
}

// ReleaseOfOldProtocol describes the release of a server that lacks PeerVersionMin.
const ReleaseOfOldProtocol = "0.2.0 or earlier"

// The handshake of 0.10.0 names no release, and neither do those of 0.3.0 to 0.9.0. But all of them answer a survey with
// their version. The rest of this file is needed only while PeerReleaseMin is 0.10.0.

// TopicSurvey and TopicReport are the first bytes of the notices that hold a SurveyRequest and a SurveyResponse.
const (
	TopicSurvey = 32
	TopicReport = 33
)

// releaseQuestionGroup is a group that no server opens, so that the answer is small and involves no replica.
const releaseQuestionGroup raft.GroupID = math.MaxUint64

// AppendReleaseQuestion appends the frame of a message that asks a server for its version.
func AppendReleaseQuestion(dst []byte, from, to raft.ServerID) ([]byte, error) {
	body, err := EncodeClientValue(&SurveyRequest{Host: true})
	if err != nil {
		return dst, err
	}
	question := raft.Message{Type: raft.MessageNotice, Group: releaseQuestionGroup, From: from, To: to, Notice: append([]byte{TopicSurvey}, body...)}
	return AppendMessage(dst, &question), nil
}

// AnsweredRelease returns the version in the answer to AppendReleaseQuestion. isAnswer is false for any other message.
func AnsweredRelease(m *raft.Message) (version string, isAnswer bool) {
	if m.Type != raft.MessageNotice || m.Group != releaseQuestionGroup || len(m.Notice) == 0 || m.Notice[0] != TopicReport {
		return "", false
	}
	var response SurveyResponse
	if DecodeClientValue(m.Notice[1:], &response) != nil || response.Report.Host == nil {
		return "", false
	}
	return response.Report.Host.Version, true
}
