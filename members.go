package oarlock

import "github.com/oarlock/oarlock/internal/launch"

// ParseMembers reads a list of members for [Run], such as "1@10.0.0.1:4501,2@10.0.0.2:4501,3@10.0.0.3:4501". The flag
// --members of `oarlock node` has the same notation.
// Commas, spaces and line breaks all separate members.
func ParseMembers(list string) ([]Member, error) { return launch.ParseMembers(list) }
