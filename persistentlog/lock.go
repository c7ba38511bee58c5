package persistentlog

import (
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/store/owndir"
)

// LockDir locks a log or snapshot directory so that no server can open it. Use LockDir before reading the files of a
// stopped server, and close the returned Closer to release the lock. The error matches ErrInUse if a server has the
// directory open.
func LockDir(dir string) (io.Closer, error) {
	lock, err := owndir.AcquireIfSupported(dir)
	if busy := new(owndir.InUseError); errors.As(err, &busy) {
		return nil, fmt.Errorf("%w: %s: %w; stop the server first", ErrInUse, dir, err)
	}
	if err != nil {
		return nil, fmt.Errorf("persistentlog: %w", err)
	}
	return lock, nil
}
