package workdir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
)

// An absolute path survives chdir, and a relative one survives a rename of the working directory or the loss of the right
// to search its parents. Programs rely on both, so a pin keeps the relative name of an absolute path.
type pin struct {
	name string
	dir  place // the working directory, by its absolute path
	top  place // the directory from which name descends: "." or a series of ".."
}

// A place is a path, and the directory to which it once led.
type place struct {
	path string
	info fs.FileInfo // nil if the path led nowhere
}

func placeAt(path string) place {
	info, _ := os.Stat(path) // Such a place is never unchanged.
	return place{path, info}
}

func (p place) unchanged() bool { return os.SameFile(p.info, placeAt(p.path).info) }

// pins maps a clean absolute path to its pin. Like the working directory, it belongs to the process.
var pins sync.Map

// Pin is like Absolute, for a file or directory that stays in use. Pass the result, or a path below it, through Locate or
// Use at each access.
func Pin(name string) string {
	dir := Current()
	absolute := dir.Resolve(name)
	key := filepath.Clean(absolute)
	if absolute != name {
		pins.Store(key, pin{name: name, dir: placeAt(string(dir)), top: placeAt(topOf(name))})
	} else if Locate(name) != name {
		// The program itself names the former place of a file, so it means what is there now.
		if _, err := os.Stat(name); !errors.Is(err, fs.ErrPermission) {
			pins.Delete(key)
		}
	}
	return absolute
}

func topOf(name string) string {
	top := "."
	for part := range strings.SplitSeq(filepath.Clean(name), string(filepath.Separator)) {
		if part == ".." { // A clean path has these only at its start.
			top = filepath.Join(top, part)
		}
	}
	return top
}

// Locate returns a name that leads to a pinned path now. That is the relative name if the absolute path of the working
// directory has become invalid, and the relative name has kept its meaning. Otherwise it is path.
func Locate(path string) string {
	clean := filepath.Clean(path)
	for key := clean; key != filepath.Dir(key); key = filepath.Dir(key) {
		value, _ := pins.Load(key)
		if p, found := value.(pin); found {
			if p.dir.unchanged() || !p.top.unchanged() {
				return path
			}
			return p.name + clean[len(key):]
		}
	}
	return path
}

// Use calls access with the result of Locate. It repeats a failed call if the directory has moved in the meantime.
func Use[T any](path string, access func(located string) (T, error)) (T, error) {
	located := Locate(path)
	result, err := access(located)
	if err != nil {
		if moved := Locate(path); moved != located {
			return access(moved)
		}
	}
	return result, err
}

// Do is like Use, for an access without a result.
func Do(path string, access func(located string) error) error {
	_, err := Use(path, func(located string) (struct{}, error) { return struct{}{}, access(located) })
	return err
}
