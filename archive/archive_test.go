package archive

import (
	"bytes"
	"context"
	"encoding/base64"
	"flag"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/raft"
)

var update = flag.Bool("update", false, "write testdata/v1 anew")

var shortOptions = Options{Retention: 2 * time.Minute, FullInterval: time.Minute}

// scene is one fake cluster and one store, in virtual time.
type scene struct {
	*testing.T
	cluster *fakeCluster
	store   *memoryStore
}

func play(t *testing.T, script func(s scene)) {
	bubble.Test(t, func(t *testing.T) { script(scene{t, newFakeCluster(), newMemoryStore(1)}) })
}

// playWithin is play for a script that lets days pass.
func playWithin(t *testing.T, limit time.Duration, script func(s scene)) {
	bubble.TestWithin(t, limit, func(t *testing.T) { script(scene{t, newFakeCluster(), newMemoryStore(1)}) })
}

func (s scene) start(o Options) *process { return startProcess(s.T, s.cluster, s.store, o, 1) }

// archive runs an archiver for a time, with a write every two seconds.
func (s scene) archive(o Options, d time.Duration) {
	p := s.start(o)
	s.cluster.write(2*time.Second, d)
	require.NoError(s, p.stop())
}

func (s scene) mustRestore(at Point) backup.Info {
	s.Helper()
	info, err := s.cluster.restore(s.T, s.store, at)
	require.NoError(s, err)
	return info
}

func (s scene) ago(d time.Duration) Point { return Point{Time: s.cluster.now().Add(-d)} }

func TestRetentionDeletesOldStatesAndKeepsTheRest(t *testing.T) {
	play(t, func(s scene) {
		s.archive(shortOptions, 8*time.Minute)
		s.mustRestore(s.ago(shortOptions.Retention))
		_, err := s.cluster.restore(s.T, s.store, s.ago(5*time.Minute))
		require.ErrorContains(s, err, "the earliest time that it can restore is")
		require.LessOrEqual(s, len(s.store.named(kindFull)), 4)
		require.LessOrEqual(s, len(s.store.named("")), 60)
	})
}

func TestArchiverThatRunsOnlyBrieflyTakesFullBackupsAndDeletesOldOnes(t *testing.T) {
	playWithin(t, 17*24*time.Hour, func(s scene) {
		for range 16 {
			s.archive(Options{}, time.Minute)
			time.Sleep(24 * time.Hour)
		}
		require.InDelta(s, 9, len(s.store.named(kindFull)), 1, "one for each day of the retention")
		s.mustRestore(s.ago(24*time.Hour + 30*time.Second))
	})
}

func TestIdleClusterIsRestoredAtAnyTimeAndItsArchiveStaysSmall(t *testing.T) {
	play(t, func(s scene) {
		p := s.start(shortOptions)
		time.Sleep(15 * time.Minute)
		require.NoError(s, p.stop())
		s.mustRestore(s.ago(shortOptions.Retention))
		s.mustRestore(s.ago(time.Second))
		require.LessOrEqual(s, len(s.store.named("")), 40)
	})
}

func TestClocksThatJumpAheadTogetherDoNotEmptyTheArchive(t *testing.T) {
	playWithin(t, 366*24*time.Hour, func(s scene) {
		o := Options{Retention: 4 * time.Minute, FullInterval: time.Minute}
		s.archive(o, 3*time.Minute)
		before := s.ago(2 * time.Minute)
		time.Sleep(365 * 24 * time.Hour)
		s.archive(o, 40*time.Second)
		s.mustRestore(before)
	})
}

func TestTimeThatAClockShowedTwiceIsRefused(t *testing.T) {
	play(t, func(s scene) {
		p := s.start(Options{})
		s.cluster.write(2*time.Second, 2*time.Minute)
		early, twice := s.ago(100*time.Second), s.ago(30*time.Second)
		s.cluster.with(func() { s.cluster.offset = -time.Minute })
		s.cluster.write(2*time.Second, 2*time.Minute)
		require.NoError(s, p.stop())
		_, err := s.cluster.restore(s.T, s.store, twice)
		require.ErrorIs(s, err, ErrUnreachable)
		s.mustRestore(early)
		s.mustRestore(s.ago(10 * time.Second))
	})
}

func TestGapAfterAnHourWithoutTheStoreIsReportedRefusedAndHealed(t *testing.T) {
	play(t, func(s scene) {
		p := s.start(Options{})
		s.cluster.write(time.Second, 20*time.Second)
		p.with(func() { p.full = true })
		s.cluster.write(time.Minute, time.Hour)
		require.ErrorContains(s, p.currentProblem(), "cannot store entries: memory: no space left")
		missed := s.ago(30 * time.Minute)
		s.cluster.with(func() { s.cluster.backupTime = time.Minute })
		s.cluster.compact()
		p.with(func() { p.full = false })
		s.cluster.write(time.Second, 30*time.Second)
		require.ErrorContains(s, p.currentProblem(), "has a gap after entry")
		s.cluster.with(func() {
			require.Greater(s, s.cluster.now().Sub(s.cluster.recorded.Taken), time.Hour, "entries after a gap are not backed up")
		})
		_, err := s.cluster.restore(s.T, s.store, Point{})
		require.ErrorIs(s, err, ErrUnreachable, "an older state must not pass for the newest")

		during := s.ago(10 * time.Second)
		s.cluster.compact() // the archiver must have followed the log during the full backup
		s.cluster.write(time.Second, time.Minute)
		require.NoError(s, p.currentProblem())
		require.NoError(s, p.stop())
		s.mustRestore(during)
		_, err = s.cluster.restore(s.T, s.store, missed)
		require.ErrorContains(s, err, "it has a gap there; the nearest times that it can restore are")
		info, err := Check(s.Context(), s.store)
		require.NoError(s, err)
		require.Len(s, info.Ranges, 2)
	})
}

func TestDamagedFullBackupIsBypassedAndItsPredecessorIsKept(t *testing.T) {
	play(t, func(s scene) {
		s.archive(shortOptions, 160*time.Second)
		fulls := s.store.named(kindFull)
		require.Len(s, fulls, 3)
		s.store.flip(fulls[1], 0.9)
		// At the end, the retention begins shortly before the third backup, and long after the damaged one.
		s.archive(shortOptions, time.Until(fulls[2].to.Add(shortOptions.Retention-2*time.Second)))
		at := Point{Index: fulls[2].last - 1}
		var skipped error
		at.Skipped = func(err error) { skipped = err }
		require.Equal(s, fulls[0].last, s.mustRestore(at).Snapshot.Index)
		require.ErrorIs(s, skipped, backup.ErrDamaged)
		info, err := Check(s.Context(), s.store)
		require.ErrorContains(s, err, fulls[1].name())
		require.Len(s, info.Ranges, 1)
	})
}

func TestDamagedTailAndEmptiedStoreAreHealedByAFullBackup(t *testing.T) {
	for name, harm := range map[string]func(s scene){
		"damaged": func(s scene) { s.store.flip(s.store.named(kindTail)[5], 0.5) },
		"emptied": func(s scene) { s.store.with(func() { clear(s.store.objects) }) },
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s scene) {
				p := s.start(Options{})
				s.cluster.write(2*time.Second, 30*time.Second)
				harm(s)
				s.cluster.write(2*time.Second, 5*time.Minute)
				require.NoError(s, p.stop())
				require.Equal(s, s.cluster.end(), s.mustRestore(Point{}).Last)
			})
		})
	}
}

func TestNewVersionAndUpgradeEntryCauseAFullBackupEvenAfterACrash(t *testing.T) {
	play(t, func(s scene) {
		p := s.start(Options{})
		s.cluster.write(time.Second, 5*time.Second)
		old := s.cluster.end()
		s.cluster.with(func() { s.cluster.version, s.cluster.backupTime = "2", time.Hour })
		s.cluster.write(time.Second, 5*time.Second)
		p.crash()
		require.Equal(s, "1", s.mustRestore(Point{Index: old - 1}).Version)
		require.Equal(s, "2", s.mustRestore(Point{}).Version)
		s.cluster.with(func() { s.cluster.backupTime = 0 })
		s.archive(Options{}, 4*time.Second)
		require.Len(s, s.store.named(kindFull), 2)
		s.cluster.append(raft.KindUpgrade, "")
		s.archive(Options{}, 4*time.Second)
		require.Len(s, s.store.named(kindFull), 3)
	})
}

func TestYoungerArchiverStandsByAndTakesOverWithoutAGap(t *testing.T) {
	play(t, func(s scene) {
		older := s.start(Options{})
		time.Sleep(time.Second)
		younger := s.start(Options{})
		s.cluster.write(time.Second, 15*time.Second)
		since := s.cluster.end()
		s.cluster.write(time.Second, time.Minute)
		writers := map[string]bool{}
		for _, o := range s.store.named("") {
			if o.after > since {
				writers[o.writer] = true
			}
		}
		require.Len(s, writers, 1)
		older.crash()
		s.cluster.write(time.Second, 35*time.Second)
		require.NoError(s, younger.stop())
		info, err := Check(s.Context(), s.store)
		require.NoError(s, err)
		require.Len(s, info.Ranges, 1)
		require.Equal(s, s.cluster.end(), info.Ranges[0].Last)
	})
}

func TestArchiverLeavesAnotherClustersOrHistorysArchiveUnchanged(t *testing.T) {
	for want, change := range map[string]func(*fakeCluster){
		"is the archive of group 1 of cluster": func(c *fakeCluster) { c.id = raft.ClusterID{2} },
		"created again":                        func(*fakeCluster) {},
		"runs from old disks": func(c *fakeCluster) {
			for range 50 {
				c.append(raft.KindCommand, "another history")
			}
		},
	} {
		play(t, func(s scene) {
			s.archive(shortOptions, 10*time.Second)
			before := s.store.named("")
			time.Sleep(time.Hour)
			s.cluster = newFakeCluster()
			change(s.cluster)
			err := <-s.start(shortOptions).done
			require.ErrorIs(s, err, ErrForeign)
			require.ErrorContains(s, err, want)
			require.Equal(s, before, s.store.named(""))
		})
	}
}

// A server runs its archiver again after a wrong destination, and shows that error until the archiver ends it.
func TestWorkingArchiverReportsThatItHasNoProblem(t *testing.T) {
	play(t, func(s scene) {
		ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second)
		defer cancel()
		shown := ErrForeign
		require.NoError(s, run(ctx, s.cluster, s.store, Options{Problem: func(err error) { shown = err }}))
		require.NoError(s, shown)
	})
}

func TestListingShowsNoGapWhileTailsAreWrittenAndMerged(t *testing.T) {
	play(t, func(s scene) {
		s.archive(Options{}, 4*time.Second)
		s.store.latency = 600 * time.Millisecond
		p := s.start(Options{FullInterval: 3 * time.Minute})
		var writer sync.WaitGroup
		writer.Go(func() { s.cluster.write(time.Second, 8*time.Minute) })
		defer p.stop()
		defer writer.Wait()
		for began := time.Now(); time.Since(began) < 8*time.Minute; {
			c, err := readCatalog(s.Context(), s.store, nil)
			require.NoError(s, err)
			require.Len(s, c.runs, 1)
		}
	})
}

func TestLostConnectionIsNotTakenForDamage(t *testing.T) {
	play(t, func(s scene) {
		s.archive(Options{}, 4*time.Second)
		objects := objectReader{store: &process{Store: s.store, crashed: true}}
		_, err := objects.verifyFull(s.Context(), s.store.named(kindFull)[0])
		for _, err := range []error{err, objects.verifySegment(s.Context(), s.store.named(kindTail)[0])} {
			require.ErrorIs(s, err, io.ErrUnexpectedEOF)
			require.NotErrorIs(s, err, backup.ErrDamaged)
		}
	})
}

func TestTextWithoutRepetitionsIsCompressed(t *testing.T) {
	random := make([]byte, 48<<10)
	rand.NewChaCha8([32]byte{}).Read(random)
	text := base64.StdEncoding.AppendEncode(nil, random)
	encoder, err := newEncoder()
	require.NoError(t, err)
	require.Less(t, len(encoder.EncodeAll(text, nil)), len(text)*4/5)
}

func TestDirectoryWithOtherFilesIsRefused(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "cluster.toml"), nil, 0o600))
	require.ErrorIs(t, run(t.Context(), newFakeCluster(), Directory(dir), Options{}), ErrForeign)
	_, err := Describe(t.Context(), Directory(dir))
	require.ErrorIs(t, err, ErrEmpty)
}

func TestDirectoryStoresWholeObjectsAndSweepsOnlyItsOwnOldFiles(t *testing.T) {
	ctx, dir := t.Context(), filepath.Join(t.TempDir(), "archive")
	require.ErrorIs(t, Directory(filepath.Join(dir, "unmounted")).Put(ctx, "a", strings.NewReader("a"), 1), fs.ErrNotExist)
	store := Directory(dir)
	require.ErrorIs(t, store.Put(ctx, "a", io.MultiReader(strings.NewReader("half"), failingReader{errInjected}), 8), errInjected)
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)

	name := "." + object{kind: kindFull, writer: strings.Repeat("0", 20)}.name()
	for file, age := range map[string]time.Duration{name + ".1.partial": time.Hour, name + ".2.partial": 0, ".other.partial": time.Hour} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, file), nil, 0o600))
		require.NoError(t, os.Chtimes(filepath.Join(dir, file), time.Time{}, time.Now().Add(-age)))
	}
	require.NoError(t, store.Sweep(ctx))
	require.NoFileExists(t, filepath.Join(dir, name+".1.partial"))
	require.FileExists(t, filepath.Join(dir, name+".2.partial"))
	require.FileExists(t, filepath.Join(dir, ".other.partial"))
	listed, err := store.List(ctx, "")
	require.NoError(t, err)
	require.Empty(t, listed)
}

func TestEveryFlippedBitAndEveryCutIsNoticedOrHarmless(t *testing.T) {
	play(t, func(s scene) {
		s.archive(Options{}, 2*time.Second)
		s.archive(Options{}, 2*time.Second)
		objects := objectReader{store: s.store}
		for _, o := range s.store.named("") {
			intact := s.store.objects[o.name()]
			read := func() (contents []byte, err error) {
				if o.kind == kindFull {
					_, err = objects.verifyFull(s.Context(), o)
				} else {
					err = objects.verifySegment(s.Context(), o)
				}
				if err == nil {
					err = objects.read(s.Context(), o, func(from io.Reader) (err error) {
						contents, err = io.ReadAll(from)
						return err
					})
				}
				return contents, err
			}
			want, err := read()
			require.NoError(s, err)
			for at := range intact {
				flipped := bytes.Clone(intact)
				flipped[at] ^= 1 << (at % 8)
				for _, s.store.objects[o.name()] = range [][]byte{flipped, intact[:at]} {
					if got, err := read(); err == nil {
						require.Equal(s, want, got)
					} else {
						require.ErrorIs(s, err, backup.ErrDamaged, "byte %d of %s", at, o.name())
					}
				}
			}
		}
	})
}

func TestReadReturnsTheErrorOfEitherSide(t *testing.T) {
	play(t, func(s scene) {
		s.archive(Options{}, 4*time.Second)
		require.Equal(s, errInjected, Read(s.Context(), s.store, Point{}, func(io.Reader) error { return errInjected }))
		require.ErrorIs(s, Read(s.Context(), s.store, Point{Index: 99}, nil), ErrUnreachable)
		require.NoError(s, Read(s.Context(), s.store, Point{}, func(from io.Reader) error {
			_, err := backup.Check(from)
			return err
		}))
	})
}

// testdata/v1 pins the format: every later version must restore it. It has full backups, logs and tails.
func TestArchiveOfFormat1IsRestored(t *testing.T) {
	const dir = "testdata/v1"
	play(t, func(s scene) {
		began, p := s.cluster.now(), s.start(Options{FullInterval: time.Minute})
		s.cluster.write(2*time.Second, 80*time.Second)
		require.NoError(s, p.stop())
		if *update {
			require.NoError(s, os.RemoveAll(dir))
			for name, contents := range s.store.objects {
				require.NoError(s, Directory(dir).Put(context.Background(), name, bytes.NewReader(contents), 0))
			}
		}
		info, err := Check(s.Context(), Directory(dir))
		require.NoError(s, err)
		require.Len(s, info.Fulls, 2)
		require.Len(s, info.Ranges, 1)
		require.Equal(s, s.cluster.end(), info.Ranges[0].Last)
		for _, at := range []Point{{}, {Index: 7}, {Time: began.Add(31 * time.Second)}, {Time: began.Add(79 * time.Second)}} {
			restored, err := s.cluster.restore(s.T, Directory(dir), at)
			require.NoError(s, err)
			require.Equal(s, "fake", restored.Application)
		}
	})
}
