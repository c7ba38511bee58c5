package hashicorp

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc64"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft"
)

// source is the data of one stopped server. Import reads the files directly, because hashicorp/raft's stores write to
// their directories when they are opened.
type source struct {
	id       raft.ServerID
	log      *boltLog
	snapshot fileSnapshot // the server's newest snapshot; zero if it has no snapshot

	lastIndex, lastTerm uint64
	configuration       raft.Configuration
}

// openSource locks a server's log, and checks that the log continues its newest snapshot and is the server's only log.
func openSource(ctx context.Context, id raft.ServerID, o ImportOptions) (_ *source, err error) {
	s, dir := &source{id: id}, o.Dirs[id]
	if o.LogFile != "" {
		s.log, err = openBoltLog(filepath.Join(dir, o.LogFile))
	} else {
		s.log, err = findBoltLog(dir)
	}
	if err != nil {
		return nil, err
	}
	if s.snapshot, err = newestSnapshot(filepath.Join(dir, o.SnapshotDir, "snapshots")); err == nil {
		err = s.scanLog(ctx)
	}
	if err == nil {
		err = s.refuseOtherLogs(ctx, o)
	}
	if err != nil {
		s.log.close()
		return nil, err
	}
	return s, nil
}

// scanLog finds the last entry and the last configuration.
func (s *source) scanLog(ctx context.Context) error {
	s.lastIndex, s.lastTerm, s.configuration = s.snapshot.Index, s.snapshot.Term, s.snapshot.Configuration
	// Skip leftover entries. A server that receives a snapshot keeps its old log, but entries after the snapshot's index
	// were never committed if their term is lower than the snapshot's.
	obsolete := false
	return s.log.each(s.snapshot.Index+1, func(log *raft.Log) error {
		obsolete = obsolete || s.lastIndex == s.snapshot.Index && log.Term < s.snapshot.Term
		switch {
		case obsolete && log.Term < s.snapshot.Term:
			return nil
		case log.Index != s.lastIndex+1 && s.lastIndex == 0:
			return s.log.damaged("it begins at entry %d, but there is no snapshot (check ImportOptions.SnapshotDir)", log.Index)
		case log.Index != s.lastIndex+1:
			return s.log.damaged("the entries %d to %d are in neither the log nor a snapshot", s.lastIndex+1, log.Index-1)
		case log.Term < s.lastTerm:
			return s.log.damaged("entry %d has term %d, but the entry before it has term %d", log.Index, log.Term, s.lastTerm)
		case log.Type == raft.LogConfiguration:
			s.configuration = raft.Configuration{}
			if err := decodeMessagePack(log.Data, &s.configuration); err != nil {
				return s.log.damaged("the configuration in entry %d cannot be decoded: %v", log.Index, err)
			}
		}
		s.lastIndex, s.lastTerm = log.Index, log.Term
		return context.Cause(ctx)
	})
}

// fileSnapshot is a snapshot's directory, with the content of its meta.json.
type fileSnapshot struct {
	raft.SnapshotMeta
	CRC []byte

	dir string
}

// newestSnapshot selects a snapshot by the names of the directories, which are TERM-INDEX-TIME. It never falls back to an
// older snapshot: if the newest came from the leader, the log entries before it may differ from the committed entries.
func newestSnapshot(parent string) (newest fileSnapshot, err error) {
	entries, err := os.ReadDir(parent)
	if errors.Is(err, fs.ErrNotExist) {
		return newest, nil
	} else if err != nil {
		return newest, err
	}
	var term, index uint64
	for _, entry := range entries {
		var t, i, millis uint64
		if _, err := fmt.Sscanf(entry.Name(), "%d-%d-%d", &t, &i, &millis); err != nil || strings.HasSuffix(entry.Name(), ".tmp") {
			continue
		}
		if cmp.Or(cmp.Compare(t, term), cmp.Compare(i, index)) >= 0 {
			term, index, newest.dir = t, i, filepath.Join(parent, entry.Name())
		}
	}
	if newest.dir == "" {
		return newest, nil
	}
	file, err := newest.open("meta.json")
	if err != nil {
		return newest, err
	}
	defer file.Close() //nolint:errcheck // The file was only read.
	const metaBytesMax = 16 << 20
	switch err := json.NewDecoder(io.LimitReader(file, metaBytesMax)).Decode(&newest); {
	case err != nil:
		return newest, newest.damaged("meta.json cannot be decoded: %v", err)
	case newest.Term != term || newest.Index != index:
		return newest, newest.damaged("meta.json describes entry %d of term %d", newest.Index, newest.Term)
	case newest.Version > raft.SnapshotVersionMax:
		return newest, fmt.Errorf("%s has the unknown snapshot version %d: update this module", newest.dir, newest.Version)
	}
	return newest, nil
}

func (f *fileSnapshot) open(name string) (*os.File, error) {
	path := filepath.Join(f.dir, name)
	if info, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) || err == nil && !info.Mode().IsRegular() {
		return nil, f.damaged("the file %s is missing", name)
	}
	return os.Open(path)
}

func (f *fileSnapshot) damaged(format string, args ...any) error {
	return fmt.Errorf("%w: snapshot %s: %s; leave this server out, or use another copy of its directory",
		ErrDamaged, f.dir, fmt.Sprintf(format, args...))
}

// restore verifies the whole snapshot, and then passes it to the FSM.
func (f *fileSnapshot) restore(ctx context.Context, fsm raft.FSM) error {
	file, err := f.open("state.bin")
	if err != nil {
		return err
	}
	defer file.Close() //nolint:errcheck // The file was only read.
	sum := crc64.New(crc64.MakeTable(crc64.ECMA))
	size, err := io.Copy(sum, contextReader{ctx, file})
	switch {
	case err != nil:
		return err
	case size != f.Size:
		return f.damaged("state.bin has %d bytes instead of %d", size, f.Size)
	case !bytes.Equal(sum.Sum(nil), f.CRC):
		return f.damaged("state.bin does not match its checksum")
	}
	state := bufio.NewReaderSize(contextReader{ctx, io.NewSectionReader(file, 0, size)}, 64<<10)
	if err := callFSM(func() error { return fsm.Restore(io.NopCloser(state)) }); err != nil {
		return fmt.Errorf("the FSM cannot restore %s: %w", f.dir, err)
	}
	return nil
}

// contextReader fails once its context is done.
type contextReader struct {
	ctx  context.Context
	from io.Reader
}

// Read implements io.Reader.
func (r contextReader) Read(p []byte) (int, error) {
	if err := context.Cause(r.ctx); err != nil {
		return 0, err
	}
	return r.from.Read(p)
}
