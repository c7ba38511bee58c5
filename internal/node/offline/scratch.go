package offline

import (
	"errors"
	"fmt"
	"os"
)

// ScratchFile is a temporary file. It is unlinked at once, so that a killed process leaves no copy of the data. On
// systems that cannot unlink an open file, Close removes it.
type ScratchFile struct {
	*os.File
	linked bool
}

// NewScratchFile creates a ScratchFile in dir, or in the default directory for temporary files if dir is empty.
func NewScratchFile(dir string) (ScratchFile, error) {
	file, err := os.CreateTemp(dir, "oarlock-state-")
	if err != nil {
		return ScratchFile{}, fmt.Errorf("%w: choose another scratch directory", err)
	}
	return ScratchFile{File: file, linked: os.Remove(file.Name()) != nil}, nil
}

// Close implements io.Closer.
func (f ScratchFile) Close() error {
	err := f.File.Close()
	if f.linked {
		err = errors.Join(err, os.Remove(f.Name()))
	}
	return err
}
