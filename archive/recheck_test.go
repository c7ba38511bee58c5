package archive

import (
	"context"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestLaterDamageStopsTheLastGoodBackupUntilAFullBackupHealsIt(t *testing.T) {
	slowtest.Mark(t)
	for _, kind := range []string{kindFull, kindLog} {
		t.Run(kind, func(t *testing.T) {
			play(t, func(s scene) {
				s.cluster.padding = make([]byte, 512<<10) // so that reading the description does not reach the damage
				rand.NewChaCha8([32]byte{}).Read(s.cluster.padding)
				p := s.start(Options{})
				defer p.stop()
				s.cluster.write(10*time.Second, 11*time.Minute)
				s.store.flip(s.store.named(kind)[0], 0.9)
				s.cluster.with(func() { s.cluster.backupTime = 10 * time.Minute })
				s.cluster.write(10*time.Second, 8*time.Minute)
				s.cluster.with(func() { require.Greater(s, s.cluster.now().Sub(s.cluster.recorded.Taken), 3*time.Minute) })
				s.cluster.write(10*time.Second, 7*time.Minute)
				require.Equal(s, s.cluster.end(), s.mustRestore(Point{}).Last)
				s.cluster.with(func() { require.Less(s, s.cluster.now().Sub(s.cluster.recorded.Taken), time.Minute) })
			})
		})
	}
}

func TestLostObjectStopsTheLastGoodBackupWithinThreeMinutes(t *testing.T) {
	for _, kind := range []string{kindFull, kindLog, kindTail} {
		t.Run(kind, func(t *testing.T) {
			play(t, func(s scene) {
				p := s.start(Options{})
				defer p.stop()
				s.cluster.write(4*time.Second, 330*time.Second)
				s.cluster.with(func() { s.cluster.backupTime = 5 * time.Minute })
				require.NoError(s, s.store.Delete(s.Context(), s.store.named(kind)[0].name()))
				s.cluster.write(10*time.Second, 3*time.Minute)
				require.Error(s, p.currentProblem())
				noticed := s.cluster.now()
				s.cluster.write(10*time.Second, time.Minute)
				s.cluster.with(func() { require.True(s, s.cluster.recorded.Taken.Before(noticed)) })
				_, err := Check(s.Context(), s.store)
				require.ErrorContains(s, err, "restart its archiver")
				s.cluster.write(10*time.Second, 4*time.Minute)
				require.Equal(s, s.cluster.end(), s.mustRestore(Point{}).Last)
				s.cluster.with(func() { require.True(s, s.cluster.recorded.Taken.After(noticed)) })
			})
		})
	}
}

func TestUnmountedDestinationIsAProblemUntilItIsBack(t *testing.T) {
	play(t, func(s scene) {
		p := s.start(Options{})
		defer p.stop()
		s.cluster.write(2*time.Second, 30*time.Second)
		var disk map[string][]byte
		s.store.with(func() { disk = maps.Clone(s.store.objects); clear(s.store.objects) })
		s.cluster.write(10*time.Second, 6*time.Minute)
		require.ErrorContains(s, p.currentProblem(), "objects have vanished")
		s.store.with(func() { s.store.objects = disk })
		s.cluster.write(2*time.Second, time.Minute)
		require.NoError(s, p.currentProblem())
		require.Equal(s, s.cluster.end(), s.mustRestore(Point{}).Last)
	})
}

func TestDirectoryOfDirectoriesIsNoArchiveButAnEmptyFileSystemIs(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "lost+found"), 0o700))
	listed, err := Directory(dir).List(t.Context(), "")
	require.NoError(t, err)
	require.Empty(t, listed)

	require.NoError(t, os.Mkdir(filepath.Join(dir, "inner"), 0o700))
	require.NoError(t, os.Mkdir(filepath.Join(dir, "other"), 0o700))
	_, err = Describe(t.Context(), Directory(dir))
	require.ErrorContains(t, err, `but it contains "inner/", "other/"`)
	require.ErrorIs(t, run(t.Context(), newFakeCluster(), Directory(dir), Options{}), ErrForeign)
}

func TestCheckFailsExactlyIfALostObjectPreventsTheRestore(t *testing.T) {
	play(t, func(s scene) {
		s.archive(Options{FullInterval: 8 * time.Second}, 14*time.Second)
		intact, failed := s.store.objects, 0
		for name := range intact {
			s.store.objects = maps.Clone(intact)
			delete(s.store.objects, name)
			_, checkErr := Check(s.Context(), s.store)
			_, err := s.cluster.restore(s.T, s.store, Point{})
			require.Equal(s, err == nil, checkErr == nil, "without %s: %v, %v", name, err, checkErr)
			if err != nil {
				failed++
			}
		}
		require.NotZero(s, failed)
	})
}

func TestOnlyAWorkingArchiverWithAnExplicitRetentionShortensIt(t *testing.T) {
	playWithin(t, 13*24*time.Hour, func(s scene) {
		const day = 24 * time.Hour
		first, long, short := Point{Time: s.cluster.now().Add(2 * time.Second)}, Options{Retention: 30 * day}, Options{Retention: day}
		for range 12 {
			s.archive(long, 4*time.Second)
			time.Sleep(day)
		}
		s.archive(Options{}, time.Minute)
		s.mustRestore(first)

		service := s.start(long)
		time.Sleep(time.Second)
		s.archive(short, time.Minute)
		require.NoError(s, service.stop())
		s.mustRestore(first)

		p := s.start(short)
		defer p.stop()
		p.with(func() { p.full = true }) // This is how an operator frees a full destination.
		time.Sleep(time.Minute)
		_, err := s.cluster.restore(s.T, s.store, first)
		require.ErrorIs(s, err, ErrUnreachable)
	})
}

func TestNothingIsStoredBelowAFormerMountPoint(t *testing.T) {
	play(t, func(s scene) {
		var problem error
		unmounted := mountedStore{s.store, s.TempDir()}
		ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
		defer cancel()
		require.NoError(s, run(ctx, s.cluster, unmounted, Options{Problem: func(err error) { problem = err }}))
		require.ErrorContains(s, problem, "is no longer mounted")
		require.ErrorContains(s, unmounted.Put(s.Context(), "tail", strings.NewReader(""), 0), "is no longer mounted")
		require.Empty(s, s.store.objects)
		require.Zero(s, s.cluster.recorded)
	})
}

func TestDryRunPredictsWhatAShorterRetentionDeletes(t *testing.T) {
	playWithin(t, 12*24*time.Hour, func(s scene) {
		const day = 24 * time.Hour
		for range 10 {
			s.archive(Options{Retention: 30 * day}, 4*time.Second)
			time.Sleep(day)
		}
		time.Sleep(day) // The archive has stopped growing, and the next archiver moves its end.
		dryRun := func(o Options) Expiry {
			require.NoError(s, o.complete())
			l, err := listAll(s.Context(), s.store)
			require.NoError(s, err)
			e, err := newArchiver(s.cluster, s.store, o).dryRun(s.Context(), l, nil)
			require.NoError(s, err)
			return e
		}
		before, fulls, short := s.store.named(""), len(s.store.named(kindFull)), Options{Retention: 4*day + time.Hour}
		require.Zero(s, dryRun(Options{}).Objects, "the recorded retention applies")
		e := dryRun(short)
		require.Positive(s, e.Fulls)
		require.ElementsMatch(s, before, s.store.named(""))

		s.archive(short, time.Minute)
		info, err := Describe(s.Context(), s.store)
		require.NoError(s, err)
		require.Len(s, info.Fulls, fulls+1-e.Fulls)
		require.Equal(s, info.Ranges[0].From, e.Earliest)
	})
}
