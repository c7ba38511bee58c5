//go:build !unix || aix || solaris

package backup

import "errors"

// lockFile always fails, because this system has no suitable lock. Abandoned partial files are detected by age alone.
func lockFile(string) (unlock func(), err error) { return func() {}, errors.ErrUnsupported }
