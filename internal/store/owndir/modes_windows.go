package owndir

// MakePrivate does nothing on Windows, where access control lists are inherited from the parent directory and mode bits
// do not control access.
func MakePrivate(string) (changed bool, err error) { return false, nil }
