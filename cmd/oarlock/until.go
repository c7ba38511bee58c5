package main

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/raft"
)

const untilHelp = `restore the state as of this log index or time, such as 2026-01-31T14:05:00Z or "10m ago"`

// untilTime matches a date and a time of day, with optional seconds and an optional zone. The only accepted zone name is
// UTC, because other names are ambiguous.
var untilTime = regexp.MustCompile(`^(\d{4}-\d\d-\d\d)[T ](\d?\d:\d\d)(:\d\d(?:[.,]\d+)?)? ?(Z|UTC|[+-]\d\d(?::?\d\d)?)?$`)

// parseUntil parses --until, which is a log index, a time, or an age such as "10m ago".
// If it interprets a time as local time, it prints the result,
// because the user may have meant the zone of another machine.
func parseUntil(text string) (o config.RestoreOptions, err error) {
	if text == "" {
		return o, nil
	}
	if index, err := strconv.ParseUint(text, 10, 64); err == nil && index > 0 {
		o.Until = raft.Index(index)
		return o, nil
	}
	if age, ok := strings.CutSuffix(text, " ago"); ok {
		d, err := units.ParseDuration(age)
		if err != nil {
			return o, withCode(exitUsage, fmt.Errorf("--until: %w", err))
		}
		o.UntilTime = time.Now().Add(-d).Truncate(time.Millisecond)
		fmt.Fprintf(stderr, "--until is %s by this machine's clock; pass that time if you repeat the command\n", formatExactTime(o.UntilTime))
		return o, nil
	}
	var local bool
	if o.UntilTime, local, err = parseTime(text, time.Local); err != nil {
		return o, withCode(exitUsage, fmt.Errorf("--until %q %w", text, err))
	}
	if zone, offset := o.UntilTime.Zone(); local && offset != 0 {
		fmt.Fprintf(stderr, "--until has no zone, so it is this machine's time (%s): %s\n", zone, formatExactTime(o.UntilTime))
	}
	return o, nil
}

// parseTime parses a time. If the text has no zone, it uses the given location and sets local. An error's message has no
// subject: the caller must prefix it with the text.
func parseTime(text string, in *time.Location) (t time.Time, local bool, err error) {
	const form = "2006-01-02T15:04:05"
	unreadable := errors.New("is neither an entry index nor a time such as 2026-01-31T14:05:00Z")
	parts := untilTime.FindStringSubmatch(text)
	if parts == nil {
		return t, false, unreadable
	}
	clock, zone := parts[1]+"T"+parts[2]+cmp.Or(parts[3], ":00"), strings.ReplaceAll(parts[4], ":", "")
	switch len(zone) {
	case 0, len("Z"):
		zone = "Z"
	case len("UTC"): // also matches an offset such as +01, which has the same length
		zone = strings.Replace(zone+"00", "UTC00", "Z", 1)
	}
	if t, err = time.Parse(form+"Z0700", clock+zone); err != nil {
		return t, false, unreadable
	}
	if parts[4] != "" {
		return t, false, nil
	}
	t, err = inZone(t, in)
	return t, true, err
}

// inZone interprets the date and time of day of wall, which is given in UTC, as a local time in a zone. It fails if the
// zone's clocks skipped or repeated that time.
func inZone(wall time.Time, in *time.Location) (time.Time, error) {
	var found []time.Time
	for _, near := range []time.Duration{-24 * time.Hour, 24 * time.Hour} {
		_, offset := wall.Add(near).In(in).Zone()
		t := wall.Add(-time.Duration(offset) * time.Second).In(in)
		if _, actual := t.Zone(); actual == offset && !slices.ContainsFunc(found, t.Equal) {
			found = append(found, t)
		}
	}
	switch len(found) {
	case 0:
		return wall, errors.New("does not exist in this machine's zone, whose clocks skipped it; add a zone, such as Z for UTC")
	case 1:
		return found[0], nil
	}
	return wall, fmt.Errorf("occurred twice in this machine's zone; write %s or %s",
		found[0].Format(time.RFC3339Nano), found[1].Format(time.RFC3339Nano))
}
