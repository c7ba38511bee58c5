package certs

import (
	"io/fs"
	"os"
	"sync"

	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/internal/text/smallfile"
)

// pipes maps the path of a pipe, as from --tls-key <(COMMAND), to its last delivery. A pipe delivers its contents once
// for the whole process, but each handshake, client and watcher reads the files.
var pipes sync.Map

type delivery struct {
	pipe    fs.FileInfo
	content []byte
}

// readFile returns the contents of a TLS file. A drained pipe keeps its last contents.
func readFile(path string) ([]byte, error) {
	return workdir.Use(path, func(located string) ([]byte, error) {
		content, err := smallfile.Read(located, fileBytesMax)
		info, statErr := os.Stat(located)
		if err != nil || statErr != nil || info.Mode().Type() != fs.ModeNamedPipe {
			return content, err
		}
		value, _ := pipes.Load(path)
		if last, found := value.(delivery); found && len(content) == 0 && os.SameFile(last.pipe, info) {
			return last.content, nil
		}
		if len(content) > 0 {
			pipes.Store(path, delivery{info, content})
		}
		return content, nil
	})
}
