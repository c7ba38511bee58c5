// Package units parses and formats sizes and durations as people write them.
package units

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var sizeUnits = []struct {
	name  string
	bytes int64
}{{"TiB", 1 << 40}, {"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}, {"B", 1}}

// ParseSize parses "64 MiB", "512B" or a plain number of bytes. It rejects decimal units such as MB, because many
// people use them to mean binary units.
func ParseSize(text string) (int64, error) {
	digits := strings.TrimSpace(text)
	end := strings.IndexFunc(digits, func(r rune) bool { return (r < '0' || r > '9') && r != '_' })
	unit := int64(1)
	if end >= 0 {
		name := strings.TrimSpace(digits[end:])
		digits = digits[:end]
		unit = 0
		for _, u := range sizeUnits {
			if u.name == name {
				unit = u.bytes
			}
		}
		if unit == 0 {
			return 0, fmt.Errorf("%q is not a size: write a whole number followed by B, KiB, MiB, GiB or TiB, like \"64 MiB\"", text)
		}
	}
	n, err := strconv.ParseInt(strings.ReplaceAll(digits, "_", ""), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%q is not a size: write a whole number followed by B, KiB, MiB, GiB or TiB, like \"64 MiB\"", text)
	}
	if n > math.MaxInt64/unit {
		return 0, fmt.Errorf("%q is too large", text)
	}
	return n * unit, nil
}

// FormatSize formats a size with the largest unit that divides it evenly.
func FormatSize(n int64) string {
	for _, u := range sizeUnits {
		if n != 0 && n%u.bytes == 0 {
			return strconv.FormatInt(n/u.bytes, 10) + " " + u.name
		}
	}
	return strconv.FormatInt(n, 10) + " B"
}

var errDuration = errors.New("write a number followed by ns, us, ms, s, m, h or d, like \"300ms\"")

// ErrTooLarge reports a duration that time.Duration cannot hold.
var ErrTooLarge = errors.New("too large")

// wellFormedDuration matches a duration that is not negative, however large it is. time.ParseDuration has the same
// error for an overflow as for wrong syntax.
var wellFormedDuration = regexp.MustCompile(`^(\d+d|\+?` + durationPart + `)(` + durationPart + `)*$`)

const durationPart = `(\d+\.?\d*|\.\d+)(ns|us|µs|μs|ms|s|m|h)`

// removeUnitSpaces removes the spaces between numbers and units, as in "300 ms" and "1 h 30 m".
func removeUnitSpaces(text string) string {
	ofNumber := func(r byte) bool { return '0' <= r && r <= '9' || r == '.' }
	whole := ""
	for _, part := range strings.Fields(text) {
		if whole != "" && ofNumber(whole[len(whole)-1]) == ofNumber(part[0]) {
			return text
		}
		whole += part
	}
	return whole
}

// ParseDuration is like time.ParseDuration, but also accepts spaces, as ParseSize does, and whole days of 24 hours at
// the start, as in "7d" or "1d12h". A number must have a unit.
func ParseDuration(text string) (time.Duration, error) {
	text = strings.TrimSpace(text)
	if _, err := strconv.ParseFloat(text, 64); err == nil {
		return 0, fmt.Errorf("%q has no unit: %w", text, errDuration)
	}
	compact := removeUnitSpaces(text)
	d, err := time.ParseDuration(daysToHours(compact))
	if err != nil && wellFormedDuration.MatchString(compact) {
		return 0, fmt.Errorf("%q is %w: the maximum is %dd", text, ErrTooLarge, math.MaxInt64/(24*time.Hour))
	}
	if err != nil {
		return 0, fmt.Errorf("%q is not a duration: %w", text, errDuration)
	}
	if d < 0 {
		return 0, fmt.Errorf("%q is negative", text)
	}
	return d, nil
}

// daysToHours converts a leading number of days to hours ("2d" becomes "48h"), because time.ParseDuration has no unit for days.
func daysToHours(text string) string {
	number, rest, found := strings.Cut(text, "d")
	days, err := strconv.ParseUint(number, 10, 32)
	if !found || err != nil {
		return text
	}
	return strconv.FormatUint(days*24, 10) + "h" + rest
}

// FormatDuration formats a duration without the trailing zero units of time.Duration.String: "1h", not "1h0m0s".
func FormatDuration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// FormatRoundedSize formats a size for display, such as "1.5 MiB".
func FormatRoundedSize(n int64) string {
	const unit = 1024
	if n < unit {
		return fmt.Sprintf("%d B", n)
	}
	size, at := float64(n)/unit, 0
	for ; size >= unit && at < 4; at++ {
		size /= unit
	}
	return fmt.Sprintf("%.1f %ciB", size, "KMGTP"[at])
}

// RoundDuration rounds a duration for display.
func RoundDuration(d time.Duration) time.Duration {
	if d < 10*time.Second {
		return d.Round(100 * time.Millisecond)
	}
	return d.Round(time.Second)
}
