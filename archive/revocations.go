package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/revocation"
)

// The list of revoked names is not part of a state: every export gets all that the archive knows. Each note has some
// entries of that list. No note is ever deleted, so a reader cannot miss one, and a server with an old list cannot shorten it.

// revocationWriter stores the changes of the cluster's list.
type revocationWriter struct {
	known    revocation.List
	unstored revocation.List
}

func (w *revocationWriter) add(encoded []byte) error {
	list, err := revocation.Decode(encoded)
	if len(list) == 0 {
		return err
	}
	merged, news := w.known.Merge(list), make(revocation.List)
	for name, e := range merged {
		if e != w.known[name] {
			news[name] = e
		}
	}
	w.known, w.unstored = merged, w.unstored.Merge(news)
	return nil
}

func (w *revocationWriter) isDue() bool { return len(w.unstored) > 0 }

func (w *revocationWriter) flush(ctx context.Context, store Store) error {
	if !w.isDue() {
		return nil
	}
	encoded := w.unstored.Encode()
	if err := store.Put(ctx, noteName(noteRevoked, revocation.Digest(encoded)), bytes.NewReader(encoded), int64(len(encoded))); err != nil {
		return fmt.Errorf("%s: %w", store, err)
	}
	w.unstored = nil
	return nil
}

// addRevocations merges the archive's notes into the list of a full backup.
func (r *reader) addRevocations(ctx context.Context, encoded []byte) ([]byte, error) {
	list, err := revocation.Decode(encoded)
	if err != nil {
		return nil, err
	}
	for _, note := range r.catalog.revoked {
		part, err := readRevocations(ctx, r.store, note.Name)
		if err != nil {
			return nil, fmt.Errorf("archive: cannot read the revoked names in %s of %s: %w; if the object stays unreadable, delete it, "+
				"and check `oarlock revoke` after the restore", note.Name, r.store, err)
		}
		list = list.Merge(part)
	}
	return list.Encode(), nil
}

func readRevocations(ctx context.Context, store Store, name string) (revocation.List, error) {
	object, err := store.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	encoded, err := io.ReadAll(io.LimitReader(object, pieceOtherBytesMax))
	if err := errors.Join(err, object.Close()); err != nil {
		return nil, err
	}
	if revocation.Digest(encoded) != parseNote(noteRevoked, name) {
		return nil, errors.New("its content does not match its name")
	}
	return revocation.Decode(encoded)
}
