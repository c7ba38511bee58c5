package node

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/raft"
)

// ParseSettings parses a settings file, which may leave out any key. It returns the values in the format of Config.Set, and
// their lines. Package config sets it, so that its parser needs no public name.
var ParseSettings func(path string, content []byte) (values map[string]string, lines map[string]int, err error)

// requireSettingsFile refuses a start that has forgotten the settings file, and would thus run without its TLS and rights.
func (s *Spec) requireSettingsFile() error {
	if s.List != nil && s.List.SettingsFile != "" {
		return nil
	}
	// Ignore the error: opening the store reports a directory that cannot be searched, with better advice.
	if needed, _ := s.Self.Dir.NeedsSettings(); !needed {
		return nil
	}
	return s.Invalid("", "the server in %s has run with a settings file, but this start names none: start it from its list with "+
		"that file (Options.SettingsFile); to drop the file's settings, including TLS and rights, name an empty file, or delete %s",
		s.Self.Dir, s.Self.Dir.Path(datadir.NeedsSettingsName))
}

// markSettingsFile is like requireSettingsFile, but also records the need for a file. Call it before a store serves.
func (s *Spec) markSettingsFile() error {
	if s.List == nil || s.List.SettingsFile == "" || s.waiting {
		return s.requireSettingsFile()
	}
	if err := s.Self.Dir.MarkNeedsSettings(); err != nil {
		return fmt.Errorf("cannot record that the server needs its settings file: %w", err)
	}
	return nil
}

// reportUnusedLogging logs and returns a note for each key of the table [logging] that has no effect.
func (s *Server) reportUnusedLogging(o Options) (notes []string) {
	if o.AppliesLogging {
		return nil
	}
	for _, key := range s.spec.LoggingKeys {
		note := key + " affects only the oarlock command; configure this program's own logging instead"
		s.logger.Warn("a setting has no effect", "note", note)
		notes = append(notes, note)
	}
	return notes
}

// mayReplace reports whether the member may take the place of a store that the cluster has under its id.
func (l *List) mayReplace(store raft.StoreID) bool {
	return l.ReplaceDisk && (l.LostStore.IsZero() || l.LostStore == store)
}

// replaceAdvice says how to let the member replace a store.
func (s *Spec) replaceAdvice(store raft.StoreID) string {
	key := fmt.Sprintf("replace_store = %q in the [[member]] with id = %d", store, s.Self.ID)
	switch {
	case s.List == nil:
		return "set Options.ReplaceDisk"
	case s.invitedBy != nil: // The server waits, so its list does not lead to the cluster.
		return fmt.Sprintf("run `oarlock member replace %d`", s.Self.ID)
	case s.List.SettingsFile == "":
		return "set Options.ReplaceDisk, or " + key + " of a settings file"
	}
	return "set " + key + " of " + s.List.SettingsFile
}
