//go:build !unix || aix || solaris

package backup

import "errors"

// lockFile reports that this system has no suitable lock. Only its age then shows that a partial file is abandoned.
func lockFile(string) (unlock func(), err error) { return func() {}, errors.ErrUnsupported }
