package shardsim

import (
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
)

// store holds a server's data that survives restarts. It implements persistentlog.FS.
type store struct {
	log      *memlog.Log
	dirs     map[string]*dir
	machines map[raft.GroupID]*ownStorage
	// changing is called before each change, and may cut the power. The crashed process then finishes its current call on
	// the old store, which is discarded.
	changing func()
}

// dir is a simulated directory. Its creation is durable at once, but its entries are durable only after SyncDir.
type dir struct{ files, durable map[string]*file }

// file implements persistentlog.File.
type file struct{ data, durable []byte }

func newDir() *dir { return &dir{files: make(map[string]*file), durable: make(map[string]*file)} }

func newStore(identity persistentlog.Identity) *store {
	return &store{log: memlog.New(identity), dirs: map[string]*dir{".": newDir()}, machines: make(map[raft.GroupID]*ownStorage)}
}

// afterPowerCut returns a copy that has lost some of what was not synced.
func (s *store) afterPowerCut(w *world) *store {
	c := &store{log: s.log.CrashCopy(w.random.Uint64()), dirs: make(map[string]*dir), machines: maps.Clone(s.machines)}
	for _, name := range slices.Sorted(maps.Keys(s.dirs)) {
		kept := newDir()
		for name, f := range pick(w, s.dirs[name].files, s.dirs[name].durable) {
			kept.files[name] = &file{data: slices.Clone(f.durable), durable: f.durable}
		}
		kept.durable, c.dirs[name] = maps.Clone(kept.files), kept
	}
	return c
}

func (s *store) entries(name string) map[string]*file {
	if d := s.dirs[path.Dir(name)]; d != nil {
		return d.files
	}
	return nil
}

// Mkdir implements persistentlog.FS.
func (s *store) Mkdir(name string) error {
	if s.dirs[name] == nil {
		s.dirs[name] = newDir()
	}
	return nil
}

// List implements persistentlog.FS.
func (s *store) List(name string) ([]string, error) {
	if s.dirs[name] == nil {
		return nil, fs.ErrNotExist
	}
	names := slices.Collect(maps.Keys(s.dirs[name].files))
	if name == "." {
		names = slices.DeleteFunc(slices.AppendSeq(names, maps.Keys(s.dirs)), func(n string) bool { return n == "." })
	}
	slices.Sort(names)
	return names, nil
}

// Create implements persistentlog.FS.
func (s *store) Create(name string) (persistentlog.File, error) {
	s.changing()
	files := s.entries(name)
	switch {
	case files == nil:
		return nil, fs.ErrNotExist
	case files[path.Base(name)] != nil:
		return nil, fs.ErrExist
	}
	files[path.Base(name)] = new(file)
	return files[path.Base(name)], nil
}

// Open implements persistentlog.FS.
func (s *store) Open(name string, _ bool) (persistentlog.File, error) {
	if f := s.entries(name)[path.Base(name)]; f != nil {
		return f, nil
	}
	return nil, fs.ErrNotExist
}

// Rename implements persistentlog.FS.
func (s *store) Rename(from, to string) error {
	f := s.entries(from)[path.Base(from)]
	err := s.Remove(from)
	if err == nil {
		s.entries(to)[path.Base(to)] = f
	}
	return err
}

// Remove implements persistentlog.FS.
func (s *store) Remove(name string) error {
	s.changing()
	if s.entries(name)[path.Base(name)] == nil {
		return fs.ErrNotExist
	}
	delete(s.entries(name), path.Base(name))
	return nil
}

// SyncDir implements persistentlog.FS.
func (s *store) SyncDir(name string) error {
	s.changing()
	d := s.dirs[name]
	if d == nil {
		return fs.ErrNotExist
	}
	d.durable = maps.Clone(d.files)
	return nil
}

// Close implements persistentlog.FS.
func (*store) Close() error { return nil }

// ReadAt implements persistentlog.File.
func (f *file) ReadAt(p []byte, at int64) (int, error) {
	if n := copy(p, f.data[min(int(at), len(f.data)):]); n < len(p) {
		return n, io.EOF
	}
	return len(p), nil
}

// WriteAt implements persistentlog.File.
func (f *file) WriteAt(p []byte, at int64) (int, error) {
	f.data = append(f.data, make([]byte, max(0, int(at)+len(p)-len(f.data)))...)
	return copy(f.data[at:], p), nil
}

// Sync implements persistentlog.File.
func (f *file) Sync() error {
	f.durable = slices.Clone(f.data)
	return nil
}

// Size implements persistentlog.File.
func (f *file) Size() (int64, error) { return int64(len(f.data)), nil }

// Close implements persistentlog.File.
func (*file) Close() error { return nil }
