package datadir

import "encoding/json"

// Profile decodes the profile saved by SaveProfile into its argument. If no profile was saved, the argument is unchanged.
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
	return d.writeIfChanged(ProfileName, string(text)+"\n")
}
