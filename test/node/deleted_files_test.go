package oarlock_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/kv/diskkv"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

var fileLosses = flag.Int("losses", 4, "how many losses TestNoLostFileMakesAServerServeLess tries for each kind of server; 0 means all")

type storedRows struct{ Rows oarlock.Table[string, string] }

var (
	rowsModel = oarlock.NewModel(&storedRows{}, func(s *storedRows, _ oarlock.Entry, row [2]string) (struct{}, error) {
		s.Rows.Put(row[0], row[1])
		return struct{}{}, nil
	})
	rowQuery = oarlock.NewQuery(rowsModel, "row", func(s *storedRows, key string) (string, error) {
		value, _ := s.Rows.Get(key)
		return value, nil
	})
)

// The kinds of state of a loneServer.
const (
	keysInMemory = "keys in memory"
	keysOnDisk   = "keys on disk"
	rowsOnDisk   = "rows on disk"
)

// loneServer is a cluster of one server, so that no other member can hide a loss.
type loneServer struct {
	t            *testing.T
	ctx          context.Context // ends with the current run
	options      oarlock.Options
	state        string
	acknowledged map[string]string
	written      int
}

func newLoneServer(t *testing.T, logKind, state string) *loneServer {
	s := &loneServer{t: t, state: state, acknowledged: map[string]string{}}
	s.options = testOptions(t, t.TempDir(), 1, freeAddress(t), nil)
	maps.Copy(s.options.Settings, map[string]string{
		"log.kind": logKind, "log.segment_bytes": "256 KiB", "snapshots.log_bytes": "200 KiB", "snapshots.keep_bytes": "16 KiB",
	})
	if state == rowsOnDisk {
		s.options.Settings["tables.storage"] = "disk"
	}
	return s
}

// clone returns a stopped server with a copy of the directory.
func (s *loneServer) clone(t *testing.T) *loneServer {
	c := *s
	c.t, c.acknowledged = t, maps.Clone(s.acknowledged)
	c.options.Dir = filepath.Join(t.TempDir(), "1")
	require.NoError(t, os.CopyFS(c.options.Dir, os.DirFS(s.options.Dir)))
	return &c
}

// run starts the server, calls use once it is ready, and stops it.
func (s *loneServer) run(start func(oarlock.Options) (*oarlock.Node, error), use func(*oarlock.Node) error) (err error) {
	switch s.state {
	case keysInMemory:
		s.options.Machine = kv.New()
	case rowsOnDisk:
		s.options.Machine = rowsModel.New()
	case keysOnDisk:
		machine, openErr := diskkv.Open(datadir.Dir(s.options.Dir).State(), pebblestate.Options{})
		if openErr != nil {
			return openErr
		}
		defer func() { err = errors.Join(err, machine.Close()) }()
		s.options.Machine = machine
	}
	ctx, cancel := context.WithCancelCause(testcluster.Context(s.t))
	defer cancel(nil)
	s.ctx, s.options.Logger = ctx, slog.New(slog.NewTextHandler(failureWatcher(cancel), nil))
	n, err := start(s.options)
	if err != nil {
		return err
	}
	if err = n.WaitReady(s.ctx); err == nil {
		err = use(n)
	}
	return errors.Join(err, n.Close())
}

// failureWatcher reads a server's output, and ends the calls to the server once it can commit nothing more.
type failureWatcher context.CancelCauseFunc

func (cancel failureWatcher) Write(line []byte) (int, error) {
	if text := string(line); strings.Contains(text, "stopped after a failure") || strings.Contains(text, "were deleted") {
		cancel(errors.New(text))
	}
	return len(line), nil
}

// write adds keys of 50 KB each.
func (s *loneServer) write(n *oarlock.Node, count int) (err error) {
	for range count {
		s.written++
		key := fmt.Sprintf("key-%05d", s.written)
		value := strings.Repeat(key+" ", 5000)
		if s.state == rowsOnDisk {
			_, err = rowsModel.Propose(s.ctx, n, [2]string{key, value})
		} else {
			_, err = n.Propose(s.ctx, kv.Put([]byte(key), []byte(value)))
		}
		if err != nil {
			return err
		}
		s.acknowledged[key] = value
	}
	return nil
}

func (s *loneServer) read(n *oarlock.Node, key string) (string, error) {
	if s.state == rowsOnDisk {
		return rowQuery.Ask(s.ctx, n, key)
	}
	result, err := n.Query(s.ctx, kv.Get([]byte(key)))
	return string(result), err
}

// readAll fails the test if the server answers a read without an acknowledged value.
func (s *loneServer) readAll(n *oarlock.Node) error {
	for key, want := range s.acknowledged {
		got, err := s.read(n, key)
		if err != nil {
			return err
		}
		if !strings.Contains(got, want) {
			s.t.Errorf("the server has acknowledged %s, but serves it no longer", key)
		}
	}
	return nil
}

// create leaves a stopped server whose log is compacted.
func (s *loneServer) create() {
	create := func(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Create(o) }
	require.NoError(s.t, s.run(create, func(n *oarlock.Node) error {
		for status := (server.GroupStatus{}); status.First <= 1; status, _ = n.Server().GroupStatus(1) {
			if err := s.write(n, 1); err != nil {
				return err
			}
		}
		return nil
	}))
}

// A fileLoss deletes or empties files of one kind, which is their path without its numbers.
type fileLoss struct {
	kind             string
	which            int // the position among the files of that kind, or allButNewest
	empties, running bool
}

const (
	allButNewest = -1
	stateWAL     = "kv-state/pebble/N.log"
)

var numbersInPath = regexp.MustCompile(`[0-9][0-9a-f]*`)

// filesByKind lists the files of each kind in the order of their numbers.
func (s *loneServer) filesByKind() map[string][]string {
	kinds := map[string][]string{}
	require.NoError(s.t, fs.WalkDir(os.DirFS(s.options.Dir), ".", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			kind := numbersInPath.ReplaceAllString(path, "N")
			kinds[kind] = append(kinds[kind], filepath.Join(s.options.Dir, path))
		}
		if errors.Is(err, fs.ErrNotExist) { // A running server has removed a folder.
			return nil
		}
		return err
	}))
	return kinds
}

func (s *loneServer) possibleLosses(running bool) (losses []fileLoss) {
	kinds := s.filesByKind()
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		first := 0
		if len(kinds[kind]) > 2 {
			first = allButNewest
		}
		for which := first; which < len(kinds[kind]); which++ {
			losses = append(losses, fileLoss{kind, which, false, running}, fileLoss{kind, which, true, running})
		}
	}
	return losses
}

func (s *loneServer) suffer(loss fileLoss) {
	paths := s.filesByKind()[loss.kind]
	switch {
	case len(paths) == 0: // Background work makes the files differ from run to run.
	case loss.which == allButNewest:
		paths = paths[:len(paths)-1]
	default:
		paths = paths[loss.which%len(paths):][:1]
	}
	for _, path := range paths {
		var err error
		if loss.empties {
			err = os.Truncate(path, 0)
		} else {
			err = os.Remove(path)
		}
		if !errors.Is(err, fs.ErrNotExist) {
			require.NoError(s.t, err)
		}
	}
}

// writeAround suffers the loss between two series of writes. The second may fail, and then acknowledges less.
func (s *loneServer) writeAround(loss fileLoss) {
	hasSuffered := false
	err := s.run(oarlock.Start, func(n *oarlock.Node) error {
		require.NoError(s.t, s.write(n, writesPerRun))
		s.suffer(loss)
		hasSuffered = true
		return errors.Join(s.write(n, writesPerRun), s.readAll(n))
	})
	require.True(s.t, hasSuffered, err)
	s.t.Logf("the run ended with: %v", err)
}

func (s *loneServer) requireAllOrNamedDamage(loss fileLoss) {
	if loss.running {
		s.writeAround(loss)
	} else {
		s.suffer(loss)
	}
	err := s.run(oarlock.Start, s.readAll)
	s.t.Logf("the next run ended with: %v", err)
	// A file that is emptied while it is written has a hole, which Pebble may take for corruption.
	hasHole := loss.running && loss.empties
	if loss.kind == stateWAL && !hasHole {
		require.NoError(s.t, err, "the server's log can replace the file")
	} else if err != nil {
		text := numbersInPath.ReplaceAllString(strings.ReplaceAll(err.Error(), s.options.Dir, ""), "N")
		require.Regexp(s.t, "damaged|has lost data|but the log ends at|"+regexp.QuoteMeta(filepath.Base(loss.kind)), text)
	}
}

const writesPerRun = 12

func TestNoLostFileMakesAServerServeLess(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for _, c := range []struct{ log, state, keptLog string }{
		{"segments", keysInMemory, "16KiB"},
		{"segments", keysOnDisk, "16KiB"}, // The log is compacted as far as possible.
		{"pebble", keysOnDisk, "1GiB"},    // The state has several write-ahead logs.
		{"pebble", rowsOnDisk, "16KiB"},
	} {
		t.Run(c.log+" and "+c.state, func(t *testing.T) {
			s := newLoneServer(t, c.log, c.state)
			s.create()
			s.options.Settings["snapshots.keep_bytes"] = c.keptLog
			var losses []fileLoss
			require.NoError(t, s.run(oarlock.Start, func(n *oarlock.Node) error {
				require.NoError(t, s.write(n, writesPerRun))
				for c.state == keysOnDisk && len(s.filesByKind()[stateWAL]) < 2 {
					require.NoError(t, s.write(n, 2))
				}
				losses = s.possibleLosses(true)
				return nil
			}))
			for _, loss := range sampleLosses(random, append(losses, s.possibleLosses(false)...)) {
				t.Run(fmt.Sprintf("%+v", loss), func(t *testing.T) { s.clone(t).requireAllOrNamedDamage(loss) })
			}
		})
	}
}

// sampleLosses chooses as many losses as the flag says, and adds the deletions of the stopped state's write-ahead logs.
func sampleLosses(random *rand.Rand, all []fileLoss) (chosen []fileLoss) {
	for position, i := range random.Perm(len(all)) {
		isCleanerJob := all[i].kind == stateWAL && !all[i].running && !all[i].empties
		if *fileLosses == 0 || position < *fileLosses || isCleanerJob {
			chosen = append(chosen, all[i])
		}
	}
	return chosen
}
