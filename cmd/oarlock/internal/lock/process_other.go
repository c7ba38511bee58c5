//go:build !unix

package lock

import (
	"context"
	"errors"
	"io"
	"os"
)

// Supported reports whether this system has process groups.
const Supported = false

var ignoredSignals []os.Signal

// RunGuard needs process groups.
func RunGuard(io.Writer, func(error)) error { return errors.ErrUnsupported }

func (*lock) run(context.Context, uint64) (int, error) { return 0, errors.ErrUnsupported }
