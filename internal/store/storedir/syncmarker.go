package storedir

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// SyncMarkerName is the name of the file that records the last acknowledged save separately from the log.
const SyncMarkerName = storefile.SyncMarkerName

const markerSyncInterval = time.Second

// SyncMarker detects the loss of acknowledged saves at the end of a log. The log alone cannot reveal such a loss,
// because a truncated log looks like a valid shorter one. The sync marker is a small file that records the number and
// checksum of the last acknowledged save, alternating between two slots. A log that ends before that save has lost
// data.
//
// The slot is written before the save is acknowledged, so the sync marker is up to date even if the process is killed.
// The file is synced at most once a second and on Close, so a power failure may lose the last second of updates. The
// sync marker then lags behind the log, which is not an error.
//
// Only the log's writer uses the SyncMarker. Except for Sync, its methods must not be called concurrently.
type SyncMarker struct {
	file       vfs.File
	path       string
	store      raft.StoreID
	now        func() time.Time
	newestSlot int // the slot that contains the newest save
	saveNumber uint64
	checksum   uint32
	syncedAt   time.Time
	dirty      bool
	tailLost   bool
	buf        [storefile.SlotBytes]byte
}

// CreateSyncMarker creates and syncs the sync marker. A sum of 0 means that the checksum is unknown.
func CreateSyncMarker(f vfs.FS, dir string, store raft.StoreID, number uint64, sum uint32) error {
	b := make([]byte, storefile.SlotCount*storefile.SlotSpacing)
	for i := range storefile.SlotCount {
		storefile.Slot{Store: store, Number: number, Checksum: sum}.Encode(b[i*storefile.SlotSpacing:])
	}
	return WriteFile(f, dir, SyncMarkerName, b)
}

// OpenSyncMarker opens and reads the sync marker. now is the clock used to schedule syncs. If the file is missing, the
// error matches ErrDamaged.
func (k Kind) OpenSyncMarker(f vfs.FS, dir string, store raft.StoreID, now func() time.Time) (_ *SyncMarker, err error) {
	w := &SyncMarker{path: f.PathJoin(dir, SyncMarkerName), store: store, now: now}
	switch there, err := Exists(f, w.path); { // Check first, because OpenReadWrite would create a missing file.
	case err != nil:
		return nil, fmt.Errorf("%s: cannot open %s: %w", k.Name, dir, err)
	case !there:
		return nil, Damaged(w.path, 0, 0, "the file is missing")
	}
	if w.file, err = f.OpenReadWrite(w.path, vfs.WriteCategoryUnspecified); err != nil {
		return nil, fmt.Errorf("%s: cannot open %s: %w", k.Name, dir, err)
	}
	if err := w.readSlots(); err != nil {
		return nil, errors.Join(err, w.file.Close())
	}
	w.syncedAt = now()
	return w, nil
}

func (w *SyncMarker) readSlots() error {
	found := false
	for i := range storefile.SlotCount {
		b := make([]byte, storefile.SlotBytes)
		if _, err := w.file.ReadAt(b, int64(i*storefile.SlotSpacing)); err != nil && !errors.Is(err, io.EOF) {
			return fmt.Errorf("%s: %w", w.path, err)
		}
		slot, ok := storefile.DecodeSlot(b)
		if !ok {
			continue // A power failure tore this write. The other slot holds the previous save.
		}
		if slot.Store != w.store {
			return Damaged(w.path, 0, 0, "the file belongs to store %x, but this is store %s", slot.Store[:], w.store)
		}
		w.tailLost = w.tailLost || slot.TailLost
		if !found || slot.Number > w.saveNumber {
			w.newestSlot, w.saveNumber, w.checksum, found = i, slot.Number, slot.Checksum, true
		}
	}
	if !found {
		return Damaged(w.path, 0, 0, "neither of the file's two records has a valid checksum")
	}
	return nil
}

// Newest returns the number and checksum of the most recently recorded save.
func (w *SyncMarker) Newest() (number uint64, sum uint32) { return w.saveNumber, w.checksum }

// Path returns the path of the sync marker.
func (w *SyncMarker) Path() string { return w.path }

// Check returns an error that matches ErrTailLost if number, the last save found in the log, is lower than the last
// save recorded in the sync marker.
func (w *SyncMarker) Check(place string, number uint64) error {
	if number >= w.saveNumber {
		return nil
	}
	return w.LossError(place, "the log ends with save %d, but save %d was acknowledged", number, w.saveNumber)
}

// CheckAndRecordLoss is like Check, but also remembers a loss across restarts. Use it for a log that is readable to its
// end. lost is non-nil if acknowledged saves were found to be missing, at this start or an earlier one. The caller must
// not reuse the number returned by Newest for a new save.
//
// CheckAndRecordLoss records the loss durably before it returns; otherwise new saves would eventually overtake the sync
// marker and hide the loss. It also rewrites a loss recorded at an earlier start, because a failed sync may have left
// that record readable but not durable.
func (w *SyncMarker) CheckAndRecordLoss(place string, number uint64) (lost, err error) {
	lost = w.Check(place, number)
	if lost == nil && w.tailLost {
		lost = w.LossError(place, "acknowledged saves were found to be missing at an earlier start")
	}
	if lost == nil {
		return nil, nil
	}
	w.tailLost = true
	for range 2 { // Write and sync the slots one at a time, so that a power failure leaves at least one intact.
		if err := w.Record(w.saveNumber, w.checksum); err != nil {
			return lost, err
		}
		if err := w.syncIfDirty(); err != nil {
			return lost, err
		}
	}
	return lost, nil
}

// HasLost reports whether acknowledged saves were ever found to be missing from the end of the log.
func (w *SyncMarker) HasLost() bool { return w.tailLost }

// LossError returns an error that matches ErrTailLost.
func (w *SyncMarker) LossError(place, format string, args ...any) error {
	return fmt.Errorf("%w: %s: %s, according to %s; this server does not vote or acknowledge entries any more%s",
		persistentlog.ErrTailLost, place, fmt.Sprintf(format, args...), w.path, DamagedAdvice)
}

// Record records that a save is durable. Call it before acknowledging the save.
func (w *SyncMarker) Record(number uint64, sum uint32) error {
	slot := 1 - w.newestSlot
	storefile.Slot{Store: w.store, Number: number, Checksum: sum, TailLost: w.tailLost}.Encode(w.buf[:])
	if _, err := w.file.WriteAt(w.buf[:], int64(slot*storefile.SlotSpacing)); err != nil {
		return err
	}
	w.newestSlot, w.saveNumber, w.checksum, w.dirty = slot, number, sum, true
	now := w.now()
	if now.Sub(w.syncedAt) < markerSyncInterval {
		return nil
	}
	w.syncedAt = now
	return w.syncIfDirty()
}

// Sync makes all earlier calls to Record durable. It may be called from any goroutine until Close, even concurrently
// with Record: while one slot is being written, the other remains intact.
func (w *SyncMarker) Sync() error { return w.file.SyncData() }

func (w *SyncMarker) syncIfDirty() error {
	if !w.dirty {
		return nil
	}
	w.dirty = false
	return w.file.SyncData()
}

// Close closes the sync marker. If healthy is true, meaning that the store has not failed, it syncs the file first.
func (w *SyncMarker) Close(healthy bool) error {
	var err error
	if healthy {
		err = w.syncIfDirty()
	}
	return errors.Join(err, w.file.Close())
}
