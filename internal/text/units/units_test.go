package units

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDurationsMayBeginWithWholeDays(t *testing.T) {
	for text, hours := range map[string]time.Duration{"7d": 168, "30 d": 720, "1d12h": 36, "1d 12h": 36, "0d": 0} {
		d, err := ParseDuration(text)
		require.NoError(t, err, text)
		require.Equal(t, hours*time.Hour, d, text)
	}
	for _, text := range []string{"d", "-1d", "1.5d", "1d2", "1h1d", "1d1d", "7days", "200000d", "99999999999d"} {
		_, err := ParseDuration(text)
		require.Error(t, err, text)
	}
}
