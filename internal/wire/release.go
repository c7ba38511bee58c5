package wire

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"github.com/oarlock/oarlock/raft"
)

// A running cluster mixes only with the previous release (design/upgrades.md#mixed-clusters).

// Release is the release of this source code. scripts/version.sh writes it.
const Release = "0.12.0-dev"

// PeerReleaseMin is the oldest release with which a server connects.
const PeerReleaseMin = "0.11.0"

// releaseUnnamed describes the release of a server whose handshake names none.
const releaseUnnamed = "0.10.0 or earlier"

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

// isOutdated reports whether the release in a handshake, such as "" or "0.11.0-dev", is before PeerReleaseMin. A development
// build counts as the release that it leads to. A fork's own text that names no release is not outdated.
func isOutdated(release string) bool {
	if release == Release { // The network in memory asks for each message.
		return false
	}
	numbers := majorAndMinor(release)
	return release == "" || numbers != nil && slices.Compare(numbers, majorAndMinor(PeerReleaseMin)) < 0
}

// RefuseRelease returns the refusal of a peer that runs an outdated release. Both servers show its text.
func RefuseRelease(local, peer raft.ServerID, release string) *Refused {
	return &Refused{RefusedRelease, fmt.Sprintf(
		"server %d runs oarlock %s, but server %d runs %s, which connects only to %s or later; upgrade to %s first, or stop "+
			"all servers and start them with the new release",
		peer, validText(cmp.Or(release, releaseUnnamed), releaseBytesMax), local, Release, PeerReleaseMin, PeerReleaseMin)}
}
