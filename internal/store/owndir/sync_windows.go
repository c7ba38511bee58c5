package owndir

// SyncUnreadable does nothing on Windows, where directories cannot be synced and NTFS journals their entries.
func SyncUnreadable(_, _ string) error { return nil }
