package config

import (
	"errors"
	"slices"

	"github.com/oarlock/oarlock/internal/loglevels"
	"github.com/oarlock/oarlock/internal/spelling"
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

// ComponentKey is the log attribute that identifies the component: "raft", "server", "tcp", "pebble" or "seglog".
const ComponentKey = loglevels.ComponentKey

// LevelOff disables logging. It is higher than every other level.
const LevelOff = loglevels.LevelOff

// Levels holds a log level for each component of a server. The zero value logs info and above. The method Handler wraps
// a slog.Handler so that it honours the levels, Of returns the level of one component, and Check finds unknown components.
type Levels = loglevels.Levels

// LevelsFromEnvironment reads levels from the environment variable OARLOCK_LOG, in the format of ParseLevels. If it is
// not set, the level is info.
func LevelsFromEnvironment() (Levels, error) { return loglevels.LevelsFromEnvironment() }

// ParseLevels reads a list of levels: "raft=debug,tcp=off,info" sets debug for the component raft, off for tcp, and
// info for all others. The levels are debug, info, warn, error and off.
func ParseLevels(list string) (Levels, error) { return loglevels.ParseLevels(list) }
