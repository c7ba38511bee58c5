package wire

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyAVersionBeforeThePreviousReleaseIsOutdated(t *testing.T) {
	for _, version := range []string{"", "0.10.0", "v0.9.0", "0.9.12", "0.3.0-dev", "0.7.0-dev+3362cf49a1b2.dirty", "v0.8.0+dirty"} {
		require.True(t, isOutdated(version), version)
	}
	for _, version := range []string{
		Release, PeerReleaseMin, "v" + PeerReleaseMin, PeerReleaseMin + "-dev+0373368d0000", "0.100.0", "v7.0.0",
		"(devel)", "v0.0.3", "0.9", "0.99999999999999999999.0",
	} {
		require.False(t, isOutdated(version), version)
	}
}

// The tests of mixed clusters run only the last release, so nothing shows that an older one works.
func TestServersConnectOnlyToTheLastRelease(t *testing.T) {
	list, err := os.ReadFile("../compat/releases.txt")
	require.NoError(t, err)
	lines := strings.Split(strings.TrimSpace(string(list)), "\n")
	last := strings.Fields(lines[len(lines)-1])[0]
	require.Equal(t, majorAndMinor(last), majorAndMinor(PeerReleaseMin), "set PeerReleaseMin to %s", last)
}
