package config

import (
	"errors"
	"log/slog"
	"slices"

	"github.com/oarlock/oarlock/internal/text/loglevels"
	"github.com/oarlock/oarlock/internal/text/spelling"
)

// Logging configures the log output of `oarlock node`. It corresponds to the [logging] table.
type Logging struct {
	// Format is LogText or LogJSON.
	Format string
	// Levels lists the log levels, in the format that ParseLevels accepts.
	Levels string
}

// Values for Logging.Format.
const (
	LogText = "text"
	LogJSON = "json"
)

// keys returns the keys that differ from their defaults.
func (l Logging) keys() (keys []string) {
	if l.Format == LogJSON {
		keys = append(keys, "logging.format")
	}
	if l.Levels != "" {
		keys = append(keys, "logging.levels")
	}
	return keys
}

// checkLogging validates the [logging] table.
func (c *Config) checkLogging() error {
	var format, levels error
	if formats := []string{LogText, LogJSON}; !slices.Contains(formats, c.Logging.Format) {
		format = c.invalid("logging.format", "unknown format %q%s", c.Logging.Format, spelling.DidYouMean(c.Logging.Format, formats))
	}
	if _, err := ParseLevels(c.Logging.Levels); err != nil {
		levels = c.invalid("logging.levels", "%v", err)
	}
	return errors.Join(format, levels)
}

// LevelsVariable names the environment variable that LevelsFromEnvironment reads.
const LevelsVariable = loglevels.LevelsVariable

// ComponentKey is the log attribute that identifies the component, such as "raft", "server", "tcp" or "seglog".
const ComponentKey = loglevels.ComponentKey

// LevelOff disables logging. It is higher than every other level.
const LevelOff = loglevels.LevelOff

// Levels holds a log level for each component of a server. The zero value logs info and above. It is safe for
// concurrent use.
type Levels loglevels.Levels

// LevelsFromEnvironment reads levels from the environment variable OARLOCK_LOG, in the format of ParseLevels. If it is
// not set, the level is info.
func LevelsFromEnvironment() (Levels, error) {
	levels, err := loglevels.LevelsFromEnvironment()
	return Levels(levels), err
}

// ParseLevels reads a list of levels: "raft=debug,tcp=off,info" sets debug for the component raft, off for tcp, and
// info for all others. The levels are debug, info, warn, error and off.
func ParseLevels(list string) (Levels, error) {
	levels, err := loglevels.ParseLevels(list)
	return Levels(levels), err
}

// Check returns an error if l sets a level for a component that is not listed in parts, the names of the known
// components. Use Check to catch misspelled names: ParseLevels accepts any name, because applications may define their
// own components.
func (l Levels) Check(parts ...string) error { return loglevels.Levels(l).Check(parts...) }

// Of returns the level of a component.
func (l Levels) Of(part string) slog.Level { return loglevels.Levels(l).Of(part) }

// Handler returns a handler that passes a log line to next if the line's level is enabled for its component. The
// component is taken from the "component" attribute of the logger or of the line. Lines without this attribute use the
// default level.
func (l Levels) Handler(next slog.Handler) slog.Handler { return loglevels.Levels(l).Handler(next) }
