package revocation

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/persistentlog"
)

// BytesMax limits the list when a server adds a name. Merges ignore it, so a record must have room for several times as much.
const BytesMax = 288 << 10

// ErrFull reports that the list has no room for another name.
var ErrFull = errors.New("the cluster's list of revoked names is full; put further names into the file of every server")

// A View is the list at one moment. It is immutable.
type View struct {
	List    List
	Encoded []byte
	Digest  uint64
	// Damage is set while the list may lack names, because the stored one was unreadable.
	Damage error
}

// ForBackup returns the list as a backup must carry it.
func (v *View) ForBackup() []byte {
	if v.Damage != nil {
		return v.List.Incomplete().Encode()
	}
	return v.Encoded
}

// A Keeper holds the list of one server, and what that server has read in its files. It is safe for concurrent use.
type Keeper struct {
	records  persistentlog.Records
	bytesMax int
	view     atomic.Pointer[View]
	unsaved  chan struct{}
	saveMu   sync.Mutex // keeps an older state from overwriting a newer one

	mu        sync.Mutex
	onChange  []func()
	lines     map[string]int    // for each name, the number of lines that have had their effect
	vanished  map[string]uint64 // for each name whose last line has vanished, its stamp at that time
	hasRead   bool              // lines describes this server's files
	isUnsaved bool
}

// Open reads a server's list. A damaged record is no error; see View.Damage.
func Open(records persistentlog.Records, bytesMax int) (*Keeper, error) {
	r, list, err := readRecord(records)
	if err != nil && !errors.Is(err, persistentlog.ErrDamaged) {
		return nil, err
	}
	k := &Keeper{
		records: records, bytesMax: bytesMax, unsaved: make(chan struct{}, 1),
		lines: make(map[string]int), vanished: make(map[string]uint64), hasRead: err == nil && !r.Restored,
	}
	maps.Copy(k.lines, r.Lines)
	maps.Copy(k.vanished, r.Vanished)
	k.view.Store(newView(list, err))
	return k, nil
}

func newView(list List, damage error) *View {
	encoded := list.Encode()
	return &View{List: list, Encoded: encoded, Digest: Digest(encoded), Damage: damage}
}

// View returns the same pointer until the list changes. It never blocks.
func (k *Keeper) View() *View { return k.view.Load() }

// OnChange registers a function that runs after each change of the View, before the call that made the change returns.
func (k *Keeper) OnChange(f func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.onChange = append(k.onChange, f)
}

// A draft is a change of the list. It adds to the present one.
type draft struct {
	old, added List
	freeBytes  int
	isComplete bool // the change ends View.Damage
}

// revoke gives a name a stamp of at least the given one. It reports whether there was room.
func (d *draft) revoke(name string, stamp uint64) bool {
	if _, isListed := d.old[name]; !isListed {
		if d.freeBytes < len(name)+entryOverheadBytes {
			return false
		}
		d.freeBytes -= len(name) + entryOverheadBytes
	}
	d.added[name] = Entry{Revoked: stamp}
	return true
}

// stampAt returns the stamp of a revocation that is made now.
func (d *draft) stampAt(now time.Time, name string) uint64 {
	return max(uint64(max(now.UnixMilli(), 0)), d.old[name].Revoked+1)
}

// change runs edit with mu held. If edit fails, the list stays as it was.
func (k *Keeper) change(edit func(*draft) error) error {
	k.mu.Lock()
	old := k.View()
	d := &draft{old: old.List, added: make(List), freeBytes: k.bytesMax - len(old.Encoded)}
	err := edit(d)
	var onChange []func()
	if err == nil && (len(d.added) > 0 || d.isComplete) {
		next := newView(old.List.Merge(d.added), old.Damage)
		if d.isComplete {
			next.Damage = nil
		}
		if next.Digest != old.Digest || d.isComplete && old.Damage != nil {
			k.view.Store(next)
			k.markUnsaved()
			onChange = k.onChange
		}
	}
	k.mu.Unlock()
	for _, f := range onChange {
		f()
	}
	return err
}

func (k *Keeper) markUnsaved() {
	k.isUnsaved = true
	chans.Notify(k.unsaved)
}

// Revoke revokes all names, or fails with ErrFull.
func (k *Keeper) Revoke(now time.Time, names []string) error {
	return k.change(func(d *draft) error {
		d.isComplete = len(names) > 0
		for _, name := range names {
			if !d.revoke(name, d.stampAt(now, name)) {
				return ErrFull
			}
		}
		return nil
	})
}

// Lift ends the revocations of the names that this server knows.
func (k *Keeper) Lift(names []string) {
	_ = k.change(func(d *draft) error { // The edit cannot fail.
		for _, name := range names {
			if e, isListed := d.old[name]; isListed {
				d.added[name] = Entry{Lifted: e.Revoked, Lines: uint64(k.lines[name])}
			}
		}
		return nil
	})
}

// Merge adds a peer's list. isComplete is false if that peer may not have the cluster's list either.
func (k *Keeper) Merge(list List, isComplete bool) {
	_ = k.change(func(d *draft) error { // The edit cannot fail.
		d.added, d.isComplete = list, isComplete
		return nil
	})
}

// An Age says when the lines that a server reads for the first time were written.
type Age uint8

// The ages of lines.
const (
	WrittenNow          Age = iota // since the previous read of the running server
	WrittenWhileStopped            // since the server's last run, as far as its store knows
	WrittenEarlier                 // at any time, because the lines are copies
)

// ReadLines revokes the names that have more lines in the server's files than before. If the error is ErrFull, it has
// left out some of them.
func (k *Keeper) ReadLines(now time.Time, lines map[string]int, age Age) (err error) {
	_ = k.change(func(d *draft) error { // The edit cannot fail.
		isFirstRead := !k.hasRead
		if isFirstRead && len(d.old) > 0 {
			k.markUnsaved()
		}
		k.hasRead = true
		for _, name := range slices.Sorted(maps.Keys(lines)) {
			if lines[name] <= k.lines[name] {
				continue
			}
			stamp := uint64(OldestStamp)
			switch mayPrecedeLift := isFirstRead && uint64(lines[name]) <= d.old[name].Lines; {
			case age == WrittenNow:
				stamp = d.stampAt(now, name)
			case age == WrittenWhileStopped && !mayPrecedeLift: // A higher stamp would outrank a lift that the server has missed.
				stamp = d.old[name].Lifted + 1
			}
			if !d.revoke(name, stamp) {
				err = ErrFull
				continue
			}
			k.lines[name] = lines[name]
			delete(k.vanished, name)
			k.markUnsaved()
		}
		return nil
	})
	return err
}

// ForgetLines records which lines have left the files. Call it only for contents that have lasted a while: a line that
// returns counts as a new revocation. The list has no effect on the names for which isOfServer is true.
func (k *Keeper) ForgetLines(lines map[string]int, isOfServer func(name string) bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	list := k.View().List
	for name, count := range k.lines {
		if lines[name] >= count {
			continue
		}
		k.lines[name] = lines[name]
		if lines[name] == 0 {
			delete(k.lines, name)
			k.vanished[name] = list[name].Revoked
		}
		k.markUnsaved()
	}
	for name := range k.vanished {
		if !k.isVanished(name) || isOfServer(name) {
			delete(k.vanished, name)
			k.markUnsaved()
		}
	}
}

func (k *Keeper) isVanished(name string) bool {
	e := k.View().List[name]
	return e.IsRevoked() && e.Revoked == k.vanished[name]
}

// Vanished returns the names that have left the files, and were neither lifted nor revoked again since.
func (k *Keeper) Vanished() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(k.vanished)), func(name string) bool { return !k.isVanished(name) })
}

// Unsaved is signalled when Save has something to write.
func (k *Keeper) Unsaved() <-chan struct{} { return k.unsaved }

// Save makes all earlier changes durable. It keeps a damaged record, so that a restart does not hide the damage.
func (k *Keeper) Save() error {
	k.saveMu.Lock()
	defer k.saveMu.Unlock()
	k.mu.Lock()
	view := k.View()
	if !k.isUnsaved || view.Damage != nil {
		k.mu.Unlock()
		return nil
	}
	r := record{List: view.Encoded, Restored: !k.hasRead, Lines: maps.Clone(k.lines), Vanished: maps.Clone(k.vanished)}
	k.isUnsaved = false
	k.mu.Unlock()
	if err := writeRecord(k.records, r); err != nil {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.isUnsaved = true
		return fmt.Errorf("the revoked names are in force, but not stored: %w", err)
	}
	return nil
}
