package smallfile

import (
	"io/fs"
	"os"
	"sync"
)

// pipes maps the path of a pipe, as from --tls-key <(COMMAND), to its last delivery. A pipe delivers its contents once
// for the whole process, but each handshake, client and watcher reads the credentials.
var pipes sync.Map

type delivery struct {
	pipe    fs.FileInfo
	content []byte
}

// ReadAgain is like Read, for a file that the process reads repeatedly. A drained pipe keeps its last contents.
func ReadAgain(path string, bytesMax int64) ([]byte, error) {
	content, err := Read(path, bytesMax)
	info, statErr := os.Stat(path)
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
}
