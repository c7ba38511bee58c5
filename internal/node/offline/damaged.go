package offline

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sort"
	"strings"
	"sync"
	"syscall"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
)

// Opener opens one group of a data directory.
type Opener func(dir string, group raft.GroupID) (*Stopped, error)

// Tolerant returns an Opener that also opens a store that strict refuses as damaged. See Stopped.Refusal.
func Tolerant(strict Opener) Opener {
	return func(dir string, group raft.GroupID) (*Stopped, error) {
		s, refusal := strict(dir, group)
		unformatted := errors.Is(refusal, persistentlog.ErrNotFormatted) // Only the identity file may be missing.
		if !unformatted && !errors.Is(refusal, persistentlog.ErrDamaged) && !errno.Is(refusal, syscall.EIO) {
			return s, refusal
		}
		s = &Stopped{Dir: dir, Group: group, refusal: refusal}
		err := s.openRemains()
		if unformatted && s.Last == 0 && s.Store.IsZero() && !errors.Is(err, persistentlog.ErrInUse) {
			err = refusal
		}
		if err != nil {
			return nil, errors.Join(err, s.Close())
		}
		return s, nil
	}
}

// Refusal returns the error with which a server refuses the log, or nil. If there is one, the fields describe the intact
// parts, and the entries are available only through IntactBlocks.
func (s *Stopped) Refusal() error { return s.refusal }

// Damage describes the damaged places that have been found so far.
func (s *Stopped) Damage() []string { return s.damage }

func (s *Stopped) noteDamage(err error) {
	text := strings.NewReplacer(storedir.DamagedAdvice, "", "\n", "; ").Replace(err.Error())
	if !slices.Contains(s.damage, text) {
		s.damage = append(s.damage, text)
	}
}

func (s *Stopped) openRemains() (err error) {
	dir := datadir.Dir(s.Dir)
	if s.locks, err = dir.Lock(); err != nil {
		return err
	}
	if s.snapshots, err = persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: dir.ReadOnlySnapshots()}); err != nil {
		return err
	}
	text, err := os.ReadFile(dir.IdentityFile())
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errno.Is(err, syscall.EIO) {
		return err
	}
	title, _, _ := strings.Cut(string(text), "\n")
	kind := node.LogSegments
	if title == storefile.TitlePebble {
		kind = node.LogPebble
	}
	s.Identity, err = storedir.Kind{Title: title, Version: seglog.FormatVersion}.DecodeIdentity(text)
	if err == nil && kind == node.LogSegments && title != storefile.TitleSegments {
		return s.refusal // A later release has written the store.
	} else if err != nil && !errors.Is(err, persistentlog.ErrDamaged) {
		return err
	}
	s.prepareScan(kind)
	remains, err := s.scan()
	if err != nil {
		return err
	}
	s.Store = remains.Store
	if !remains.AllGroups {
		if s.Groups, err = dir.RecordedGroups(); err != nil {
			return err
		}
		s.Groups = append(s.Groups, raft.DefaultGroup)
	}
	s.Groups = slices.AppendSeq(s.Groups, maps.Keys(remains.Groups))
	slices.Sort(s.Groups)
	s.Groups = slices.Compact(s.Groups)
	return s.loadGroup()
}

// prepareScan sets s.scan for a kind of log.
func (s *Stopped) prepareScan(kind string) {
	dir := datadir.Dir(s.Dir).Log()
	s.scan = sync.OnceValues(func() (*storedir.Remains, error) {
		if kind == node.LogSegments {
			return seglog.ReadRemains(dir, s.Store, seglog.Options{})
		}
		return &storedir.Remains{Store: s.Store, Damage: []string{dir + ": entries that Pebble refuses cannot be read in another way"}}, nil
	})
}

// scanGroup returns the group's part of s.scan, and notes the damage.
func (s *Stopped) scanGroup() (storedir.GroupRemains, error) {
	remains, err := s.scan()
	if err != nil {
		return storedir.GroupRemains{}, err
	}
	s.damage = append(s.damage, remains.Damage...)
	if g := remains.Groups[s.Group]; g != nil {
		return *g, nil
	}
	return storedir.GroupRemains{State: persistentlog.State{First: 1, Next: 1}, EndIntact: remains.AllGroups}, nil
}

// loadLog sets s.stored, except for the runs of a log that opens.
func (s *Stopped) loadLog() (err error) {
	if s.refusal != nil {
		s.noteDamage(s.refusal)
		s.stored, err = s.scanGroup()
		return err
	}
	loaded, err := s.log.Load(s.Group)
	if err != nil {
		return s.withOriginalPath(err)
	}
	s.stored = storedir.GroupRemains{State: loaded, LastTerm: loaded.Snapshot.Term, EndIntact: !loaded.Hard.Lost, Committed: storedir.TermEnds{}}
	if len(loaded.Trail) > 0 {
		s.stored.LastTerm = loaded.Trail[len(loaded.Trail)-1].Term
	}
	s.stored.Committed.Add(&loaded, max(loaded.Commit, loaded.Snapshot.Index))
	return nil
}

// extendToSnapshot moves a damaged end of the log to the newest snapshot file, if that is later.
func (s *Stopped) extendToSnapshot() {
	files, _ := s.Snapshots() // A merge reports the damaged files.
	files = append(files, slices.DeleteFunc(s.rescued(), func(meta raft.SnapshotMeta) bool { return !s.sharesStoreWith(meta) })...)
	if len(files) == 0 {
		return
	}
	slices.SortStableFunc(files, func(a, b raft.SnapshotMeta) int { return cmp.Compare(b.Index, a.Index) })
	later := !s.stored.EndIntact && (files[0].Index > s.Last || files[0].Term > s.LastTerm)
	if later {
		s.Last, s.LastTerm = files[0].Index, files[0].Term
		s.Commit = max(s.Commit, s.Last)
	}
	if later || len(s.Members) == 0 {
		s.Members = files[0].Membership.Members()
	}
}

// hasProvenEnd reports whether the log certainly ends with the last entry that the server has acknowledged. A server
// discards a damaged last save as a torn write if its sync marker lags, so a log that opens is scanned too.
func (s *Stopped) hasProvenEnd() bool {
	remains, err := s.scan()
	return err == nil && s.stored.EndIntact && (remains.Groups[s.Group] == nil || remains.Groups[s.Group].EndIntact)
}

// findRuns sets s.stored.Runs for a log that opens, which does not prove that its older entries are intact.
func (s *Stopped) findRuns() error {
	if s.refusal != nil || s.stored.Runs != nil {
		return nil
	}
	bytesMax := readBytesMax
	for next := s.stored.First; next < s.stored.Next; {
		blocks, err := s.log.Blocks(s.Group, next, s.stored.Next, bytesMax)
		switch {
		case err == nil:
			for _, b := range blocks {
				if n := len(s.stored.Runs); n == 0 || !s.stored.Runs[n-1].Extend(b) {
					run := storedir.NewRun(b)
					run.Read = s.Blocks
					s.stored.Runs = append(s.stored.Runs, run)
				}
				next = b.Next()
			}
		case bytesMax > 1:
			s.noteDamage(s.withOriginalPath(err))
			bytesMax = 1
		default:
			next = s.readableAfter(next)
		}
	}
	if bytesMax > 1 {
		return nil
	}
	scanned, err := s.scanGroup()
	s.stored.Runs = append(s.stored.Runs, scanned.Runs...)
	return err
}

// readableAfter skips unreadable entries. It doubles its steps, because each attempt reads a whole block.
func (s *Stopped) readableAfter(damaged raft.Index) raft.Index {
	readable := func(distance int) bool {
		at := damaged + raft.Index(distance)
		_, err := s.log.Blocks(s.Group, at, at+1, 1)
		return err == nil || at >= s.stored.Next
	}
	step := 1
	for !readable(step) {
		step *= 2
	}
	return damaged + 1 + raft.Index(sort.Search(step-1, func(i int) bool { return readable(i + 1) }))
}

// IntactBlocks is like Blocks, but skips the damaged entries, and those that a damaged save may have replaced.
func (s *Stopped) IntactBlocks(from, to raft.Index, each func(raft.Block) error) error {
	if err := s.findRuns(); err != nil {
		return err
	}
	w := newWalk(s, []*Stopped{s})
	for floor := max(from, 1) - 1; w.at > floor; {
		if err := w.step(floor); err != nil {
			return err
		}
	}
	for _, p := range slices.Backward(w.parts) {
		if p.first >= to {
			break
		}
		if err := p.Read(p.first, min(p.last+1, to), each); err != nil {
			return err
		}
	}
	return nil
}

// identify completes the stores whose identity file is damaged, from the memberships. Store ids are random, so a shared
// one proves a shared cluster.
func (r *Recovery) identify() (err error) {
	cluster := r.options.Cluster
	servers, proven := make(map[raft.StoreID]raft.ServerID), make(map[raft.StoreID]bool)
	for _, s := range r.Stores {
		cluster = cmp.Or(s.Cluster, cluster)
		for _, m := range append(slices.Clip(s.Members), raft.Member{ID: s.Server, Store: s.Store}) {
			servers[m.Store] = cmp.Or(m.ID, servers[m.Store])
			if !s.Cluster.IsZero() {
				proven[m.Store] = true
			}
		}
	}
	r.Stores = slices.DeleteFunc(r.Stores, func(s *Stopped) bool {
		problem := "nothing shows that it belongs to the same cluster as the other directories"
		switch {
		case !s.Cluster.IsZero():
			return false
		case cluster.IsZero():
			problem = "no directory has an intact identity file, so give the old cluster's name or id with --confirm"
		case len(proven) == 0 || proven[s.Store] || slices.ContainsFunc(s.Members, func(m raft.Member) bool { return proven[m.Store] }):
			s.Cluster, s.Server = cluster, servers[s.Store]
			if s.Store.IsZero() && len(s.Members) == 1 {
				s.Server, s.Store = s.Members[0].ID, s.Members[0].Store
			}
			return false
		}
		r.Unreadable = append(r.Unreadable, fmt.Sprintf("%v; %s", s.refusal, problem))
		err = errors.Join(err, s.Close())
		return true
	})
	return err
}
