package persistentlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// fileWriter writes one snapshot file and computes the snapshot's checksum along the way.
type fileWriter struct {
	files      *Files
	meta       raft.SnapshotMeta
	isTransfer bool // true for a transfer from another server, whose size and checksum are known in advance
	name       string
	finalName  string
	file       File
	layout     fileLayout

	writtenBytes  int64  // the number of snapshot bytes written so far
	checksum      uint32 // the checksum of the snapshot bytes written so far
	buf           []byte // the current piece, which has not been written to the file yet
	unsyncedBytes int64
	err           error // the first error; nothing is written after it
	done          bool
}

// Create starts writing a new snapshot, or resumes an interrupted transfer from another server. See Snapshots.Create.
func (f *Files) Create(meta raft.SnapshotMeta) (SnapshotWriter, error) {
	if meta.Group == 0 || meta.Index == 0 || meta.Size < 0 {
		return nil, fmt.Errorf("persistentlog: cannot create snapshot of group %d at index %d with %d bytes: group and "+
			"index must not be 0, and the size must not be negative", meta.Group, meta.Index, meta.Size)
	}
	w, err := f.newWriter(meta)
	if err != nil {
		return nil, err
	}
	// Resuming reads and verifies the whole partial file, so it runs without holding f.mu.
	if w.isTransfer && w.resume() {
		return w, nil
	}
	if err := w.createFile(); err != nil {
		w.unregister()
		return nil, err
	}
	return w, nil
}

// newWriter registers a writer for the snapshot's group and index, and chooses the name of its file.
func (f *Files) newWriter(meta raft.SnapshotMeta) (*fileWriter, error) {
	dir := groupDir(meta.Group)
	if err := f.fs.Mkdir(dir); err != nil {
		return nil, f.wrapError("create the directory for", dir, err)
	}
	// Sync even if the directory already existed: the process that created it may have crashed before syncing.
	if err := f.fs.SyncDir("."); err != nil {
		return nil, f.wrapError("sync the parent directory of", dir, err)
	}
	f.mu.Lock() // Lock only after the sync, so that other groups do not wait for it.

	defer f.mu.Unlock()
	place := snapshotKey{meta.Group, meta.Index}
	if f.writers[place] {
		return nil, fmt.Errorf("persistentlog: cannot create snapshot of group %d at index %d: another writer is already "+
			"open for this snapshot; abort that writer first", meta.Group, meta.Index)
	}
	files, err := f.listFiles(meta.Group)
	if err != nil {
		return nil, err
	}
	w := &fileWriter{files: f, meta: meta, isTransfer: meta.Size != 0 || meta.Checksum != 0}
	number := uint64(1)
	for _, s := range files {
		number = max(number, s.number+1)
	}
	for name := range f.pendingRemoval {
		if s, ok := parseFileName(dir, name[len(dir)+1:]); ok && name[:len(dir)] == dir {
			number = max(number, s.number+1)
		}
	}
	suffix := suffixLocal
	if w.isTransfer {
		suffix = suffixTransfer
		if number, err = w.choosePartialFile(files, number); err != nil {
			return nil, err
		}
	}
	w.name = fileName(meta.Group, meta.Index, number, suffix)
	w.finalName = fileName(meta.Group, meta.Index, number, suffixCommitted)
	f.writers[place] = true
	return w, nil
}

// choosePartialFile returns the number of the newest partial file of this transfer, or the unused number passed as fresh
// if there is no such file. It removes the group's other partial files, except those that are being written.
func (w *fileWriter) choosePartialFile(files []snapshotFile, fresh uint64) (uint64, error) {
	number := fresh
	for _, s := range files {
		if s.suffix != suffixTransfer || w.files.writers[snapshotKey{w.meta.Group, s.index}] {
			continue
		}
		err := w.files.loadHeader(&s, w.meta.Group)
		if err == nil && number == fresh && sameEncoding(s.meta, w.meta) {
			number, w.layout = s.number, s.layout
			continue
		}
		if err := w.files.removeFile(s.name); err != nil {
			return 0, err
		}
	}
	return number, nil
}

// sameEncoding reports whether a and b have identical encodings. It is stricter than SnapshotMeta.Same, because a
// resumed transfer keeps the layout of its existing header.
func sameEncoding(a, b raft.SnapshotMeta) bool {
	return bytes.Equal(wire.AppendSnapshotMeta(nil, a), wire.AppendSnapshotMeta(nil, b))
}

// resume continues an interrupted transfer after the last piece that has a valid checksum. It returns false if the
// transfer cannot be resumed.
//
// resume also rewrites the valid pieces. If a sync failed in an earlier process, the kernel may still serve pages that
// it considers clean but never wrote, and a later sync would skip them.
func (w *fileWriter) resume() bool {
	if w.layout.pieceBytes == 0 {
		return false
	}
	file, err := w.files.fs.Open(w.name, true)
	if err != nil {
		return false
	}
	w.file = file
	// A file that is too long cannot be resumed, because overwriting does not remove the extra bytes.
	if size, err := file.Size(); err != nil || size > w.layout.fileSize(w.meta.Size) {
		return false
	}
	header, err := encodeHeader(w.meta, w.layout)
	if err != nil {
		return false
	}
	if _, err := file.WriteAt(header, 0); err != nil {
		return false
	}
	w.buf = make([]byte, 0, w.layout.pieceBytes+checksumBytes)
	for w.writtenBytes < w.meta.Size {
		size := min(w.layout.pieceBytes, w.meta.Size-w.writtenBytes)
		b, err := readPiece(file, w.layout, w.writtenBytes/w.layout.pieceBytes, int(size), w.buf)
		if err != nil {
			break
		}
		w.buf = b // A short final piece stays in the buffer until Commit.
		w.checksum = crc32.Update(w.checksum, castagnoli, b)
		w.writtenBytes += size
		if size == w.layout.pieceBytes && w.flushPiece() != nil {
			return false
		}
	}
	return true
}

// createFile creates the file and writes its header.
func (w *fileWriter) createFile() error {
	if w.layout.pieceBytes != 0 { // A partial file exists but could not be resumed.
		if err := w.discardFile(nil); err != nil {
			return err
		}
	}
	w.layout = newFileLayout(w.meta, w.files.pieceBytes)
	w.buf, w.writtenBytes, w.checksum, w.unsyncedBytes = make([]byte, 0, w.layout.pieceBytes+checksumBytes), 0, 0, 0
	header, err := encodeHeader(w.meta, w.layout)
	if err != nil {
		return w.files.wrapError("create", w.name, err)
	}
	file, err := w.files.fs.Create(w.name)
	if err != nil {
		return w.files.wrapError("create", w.name, err)
	}
	w.file = file
	if _, err := file.WriteAt(header, 0); err != nil {
		return w.discardFile(w.files.wrapError("write the header of", w.name, err))
	}
	return nil
}

// Offset returns the number of snapshot bytes written so far.
func (w *fileWriter) Offset() int64 { return w.writtenBytes }

// Write appends to the snapshot. After an error nothing more is written, and Commit returns the same error.
func (w *fileWriter) Write(p []byte) (int, error) {
	if err := w.checkUsable(); err != nil {
		return 0, err
	}
	if w.isTransfer && int64(len(p)) > w.meta.Size-w.writtenBytes {
		w.err = w.files.wrapError("write", w.name, fmt.Errorf("%w: received %d bytes at offset %d, which exceeds the "+
			"snapshot size of %d bytes", ErrDamaged, len(p), w.writtenBytes, w.meta.Size))
		return 0, w.err
	}
	n := 0
	for n < len(p) {
		part := p[n:min(len(p), n+int(w.layout.pieceBytes)-len(w.buf))]
		w.buf = append(w.buf, part...)
		w.checksum = crc32.Update(w.checksum, castagnoli, part)
		w.writtenBytes += int64(len(part))
		n += len(part)
		if int64(len(w.buf)) == w.layout.pieceBytes {
			if w.err = w.flushPiece(); w.err != nil {
				return n, w.err
			}
		}
	}
	return n, nil
}

// flushPiece writes the current piece and its checksum to the file.
func (w *fileWriter) flushPiece() error {
	if len(w.buf) == 0 {
		return nil
	}
	piece := (w.writtenBytes - 1) / w.layout.pieceBytes
	b := binary.BigEndian.AppendUint32(w.buf, pieceChecksum(piece, w.buf))
	if _, err := w.file.WriteAt(b, w.layout.pieceOffset(piece)); err != nil {
		return w.files.wrapError("write", w.name, err)
	}
	w.buf = w.buf[:0]
	if w.unsyncedBytes += int64(len(b)); w.unsyncedBytes < w.files.syncBytes {
		return nil
	}
	sync := w.file.Sync
	if f, ok := w.file.(*overlappedFile); ok {
		sync = f.startSync
	}
	w.unsyncedBytes = 0
	if err := sync(); err != nil {
		return w.files.wrapError("sync", w.name, err)
	}
	return nil
}

// Commit makes the snapshot durable under its final name. If Commit fails, the file is deleted.
func (w *fileWriter) Commit() (raft.SnapshotMeta, error) {
	if w.done {
		return raft.SnapshotMeta{}, w.checkUsable()
	}
	defer w.unregister()
	if w.err != nil {
		return raft.SnapshotMeta{}, w.discardFile(w.err)
	}
	meta := w.meta
	if !w.isTransfer {
		meta.Size, meta.Checksum = w.writtenBytes, w.checksum
	} else if meta.Size != w.writtenBytes || meta.Checksum != w.checksum {
		return raft.SnapshotMeta{}, w.discardFile(w.files.wrapError("commit", w.name, fmt.Errorf("%w: received %d bytes with checksum %08x, want %d bytes with checksum %08x: fetch the snapshot again",
			ErrDamaged, w.writtenBytes, w.checksum, meta.Size, meta.Checksum)))
	}
	if err := w.finishFile(meta); err != nil {
		return raft.SnapshotMeta{}, w.discardFile(err)
	}
	err := w.file.Close()
	w.file = nil
	if err != nil {
		return raft.SnapshotMeta{}, w.discardFile(w.files.wrapError("close", w.name, err))
	}
	if err := w.publish(meta); err != nil {
		return raft.SnapshotMeta{}, err
	}
	return meta, nil
}

// finishFile writes the last piece and the final header, and syncs the file.
func (w *fileWriter) finishFile(meta raft.SnapshotMeta) error {
	if err := w.flushPiece(); err != nil {
		return err
	}
	if !w.isTransfer {
		header, err := encodeHeader(meta, w.layout)
		if err != nil {
			return w.files.wrapError("commit", w.name, err)
		}
		if _, err := w.file.WriteAt(header, 0); err != nil {
			return w.files.wrapError("write the header of", w.name, err)
		}
	}
	if err := w.file.Sync(); err != nil {
		return w.files.wrapError("sync", w.name, err)
	}
	return nil
}

// publish durably renames the file to its final name, and removes older files of the same snapshot.
func (w *fileWriter) publish(meta raft.SnapshotMeta) error {
	f := w.files
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.fs.Rename(w.name, w.finalName); err != nil {
		return errors.Join(f.wrapError("rename", w.name, err), f.removeFile(w.name))
	}
	if err := f.fs.SyncDir(groupDir(meta.Group)); err != nil {
		// Remove the file without a sync. No caller knows about this snapshot yet, so it does not matter whether it reappears
		// after a crash.
		return errors.Join(f.wrapError("sync the directory of", w.finalName, err), f.removeFile(w.finalName))
	}
	// The error can be ignored: an older copy that remains is deleted when Remove is called for the snapshot.
	_ = f.removeExcept(meta, w.finalName)
	return nil
}

// Abort implements SnapshotWriter.
func (w *fileWriter) Abort(keep bool) error {
	if w.done {
		return w.checkUsable()
	}
	defer w.unregister()
	if !keep || !w.isTransfer {
		return w.discardFile(nil)
	}
	// The file is kept even after a failed write, because the next attempt verifies the checksum of each piece.
	err := w.file.Close()
	w.file = nil
	if err != nil {
		return w.files.wrapError("close", w.name, err)
	}
	return nil
}

func (w *fileWriter) checkUsable() error {
	if w.done {
		return fmt.Errorf("persistentlog: cannot write snapshot file %s: %w", w.name, ErrClosed)
	}
	return w.err
}

// discardFile closes and removes the file. It returns err joined with any errors from those steps.
func (w *fileWriter) discardFile(err error) error {
	if w.file != nil {
		if closed := w.file.Close(); closed != nil {
			err = errors.Join(err, w.files.wrapError("close", w.name, closed))
		}
		w.file = nil
	}
	w.files.mu.Lock()
	defer w.files.mu.Unlock()
	return errors.Join(err, w.files.removeFile(w.name))
}

func (w *fileWriter) unregister() {
	w.done = true
	w.files.mu.Lock()
	defer w.files.mu.Unlock()
	delete(w.files.writers, snapshotKey{w.meta.Group, w.meta.Index})
}
