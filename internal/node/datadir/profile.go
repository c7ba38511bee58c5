package datadir

import (
	"encoding/json"

	"github.com/oarlock/oarlock/internal/text/smallfile"
)

// Profile decodes what SaveProfile has stored. If there is nothing, it leaves into unchanged.
func (d Dir) Profile(into any) error {
	_, err := d.readJSON(ProfileName, into)
	return err
}

// SaveProfile stores the name and the tags of a server that was created in code. It writes only if they have changed.
func (d Dir) SaveProfile(profile any) error {
	text, err := json.Marshal(profile)
	if err != nil {
		return err
	}
	if old, err := smallfile.Read(d.Path(ProfileName), markerBytesMax); err == nil && string(old) == string(text)+"\n" {
		return nil
	}
	return d.writeJSON(ProfileName, profile)
}
