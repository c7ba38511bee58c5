package config

import (
	"errors"
	"slices"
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
		format = c.invalid("logging.format", "unknown format %q%s", c.Logging.Format, didYouMean(c.Logging.Format, formats))
	}
	if _, err := ParseLevels(c.Logging.Levels); err != nil {
		levels = c.invalid("logging.levels", "%v", err)
	}
	return errors.Join(format, levels)
}
