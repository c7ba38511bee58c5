package persistentlog

// WithOverlappedSyncs makes a file sync in the background, as the files on a real disk do.
func WithOverlappedSyncs(f File) File { return &overlappedFile{File: f} }
