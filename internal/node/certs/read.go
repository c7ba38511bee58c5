package certs

import (
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/internal/text/smallfile"
)

// readFile returns the contents of a TLS file.
func readFile(path string) ([]byte, error) {
	return workdir.Use(path, func(located string) ([]byte, error) { return smallfile.ReadAgain(located, fileBytesMax) })
}
