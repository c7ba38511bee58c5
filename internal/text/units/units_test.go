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
	for _, text := range []string{"d", "-1d", "1.5d", "1d2", "1h1d", "1d1d", "7days", ""} {
		_, err := ParseDuration(text)
		require.Error(t, err, text)
		require.NotErrorIs(t, err, ErrTooLarge, text)
	}
}

func TestDurationBeyondTheMaximumIsTooLarge(t *testing.T) {
	_, err := ParseDuration("106751d")
	require.NoError(t, err)
	for _, text := range []string{"106752d", "106751d 24h", "99999999999 d", "99999999999999999999999d", "+9999999.5h", "1h99999999999s"} {
		_, err := ParseDuration(text)
		require.ErrorIs(t, err, ErrTooLarge, text)
		require.ErrorContains(t, err, "is too large: the maximum is 106751d")
	}
}
