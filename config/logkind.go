package config

// kindNamed reports whether the configuration says which log it wants: a line of its file, Set, or a value that is not the
// default.
func (c *Config) kindNamed() bool {
	_, named := c.lines["log.kind"]
	return named || c.Log.Kind != Default().Log.Kind
}

// kindWritten reports whether Encode writes log.kind even where it is the default. A new file names it. In a file without it
// the stores may be of an earlier default.
func (c *Config) kindWritten() bool { return c.path == "" || c.kindNamed() }

// kindOfNew returns which log a member's new store gets. If the configuration does not name one, it is the kind of the stores
// that the other members have on this machine: log.kind is one key for all of them, and earlier versions, which may run
// beside this one, expect their own default.
func (c *Config) kindOfNew() string {
	if c.kindNamed() {
		return c.Log.Kind
	}
	for _, m := range c.Members {
		found, there, err := storeIn(c.DataDir(m))
		if err == nil && there && found.kind != "" && found.kind != logDatabase && found.cluster == c.Cluster {
			return found.kind
		}
	}
	return c.Log.Kind
}
