package datadir

// OwnerOf returns the zero Owner: on Windows, new files inherit their permissions from their directory.
func OwnerOf(string) Owner { return Owner{} }

// Run calls write.
func (Owner) Run(write func() error, _ ...string) error { return write() }

// RunAsRoot calls write.
func (Owner) RunAsRoot(write func() error) error { return write() }

// Give does nothing.
func (Owner) Give(string) error { return nil }

// ExplainDenial returns err, because files on Windows have no such owners and modes.
func (Dir) ExplainDenial(err error) error { return err }
