package persistentlog

import (
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/persistentlog/internal/owndir"
)

// Hold locks the log or the snapshots in a directory, so that no server can open them. Use it to read the files of a
// stopped server, and close the result to unlock them. The error matches ErrInUse if a server has the directory open.
func Hold(dir string) (io.Closer, error) {
	lock, err := owndir.Acquire(dir)
	if busy := new(owndir.InUseError); errors.As(err, &busy) {
		return nil, fmt.Errorf("%w: %s: %w; stop the server first", ErrInUse, dir, err)
	}
	if err != nil {
		return nil, fmt.Errorf("persistentlog: %w", err)
	}
	return lock, nil
}
