package archive

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// breakingStore breaks every download, each time a little later.
type breakingStore struct {
	*memoryStore
	bytes map[string]int
}

func (s breakingStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	file, err := s.memoryStore.Get(ctx, name)
	if s.bytes[name] += 20; s.bytes[name] < len(s.objects[name]) {
		file = io.NopCloser(io.MultiReader(io.LimitReader(file, int64(s.bytes[name])), failingReader{io.ErrUnexpectedEOF}))
	}
	return file, err
}

func (s *memoryStore) freeze(objects ...object) {
	s.with(func() {
		for _, o := range objects {
			s.cold[o.name()] = true
		}
	})
}

func TestBrokenDownloadsAreResumed(t *testing.T) {
	play(t, func(s scene) {
		s.archive(Options{}, 6*time.Second)
		info, err := s.cluster.restore(s.T, breakingStore{s.store, map[string]int{}}, Point{})
		require.NoError(s, err)
		require.Equal(s, s.cluster.end(), info.Last)
	})
}

func TestUnavailableObjectIsBypassedButIsNoGap(t *testing.T) {
	play(t, func(s scene) {
		s.archive(shortOptions, 90*time.Second)
		fulls := s.store.named(kindFull)
		s.store.freeze(fulls[1])
		require.Equal(s, s.cluster.end(), s.mustRestore(Point{}).Last)
		s.store.freeze(fulls[0])
		_, err := s.cluster.restore(s.T, s.store, Point{})
		require.ErrorIs(s, err, errInjected)
		require.NotErrorIs(s, err, ErrUnreachable)
		info, err := Describe(s.Context(), s.store)
		require.NoError(s, err)
		require.Len(s, info.Ranges, 1)
		_, err = Check(s.Context(), s.store)
		require.ErrorIs(s, err, errInjected)
	})
}

func TestArchiverContinuesAfterUnavailableObjects(t *testing.T) {
	slowtest.Mark(t)
	for _, kind := range []string{kindFull, kindLog, kindTail, ""} {
		for _, restart := range []bool{false, true} {
			play(t, func(s scene) {
				p := s.start(Options{})
				defer func() { p.stop() }()
				s.cluster.write(10*time.Second, 6*time.Minute)
				if restart {
					require.NoError(s, p.stop())
				}
				s.store.freeze(s.store.named(kind)...)
				if restart {
					p = s.start(Options{})
				}
				s.cluster.write(10*time.Second, 7*time.Minute)
				require.NoError(s, p.currentProblem())
				require.Equal(s, s.cluster.end(), s.mustRestore(Point{}).Last)
				require.Len(s, s.store.named(kindFull), 2, "kind %q, restart %v", kind, restart)
			})
		}
	}
}

// substitutingStore sends a page of text in place of one object.
type substitutingStore struct {
	*memoryStore
	name, page string
}

func (s substitutingStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if name == s.name {
		return io.NopCloser(strings.NewReader(s.page)), nil
	}
	return s.memoryStore.Get(ctx, name)
}

func TestPageInPlaceOfAnObjectIsNoDamage(t *testing.T) {
	play(t, func(s scene) {
		s.archive(Options{}, 6*time.Second)
		for _, o := range s.store.named("") {
			for _, page := range []string{"", "<html>Sign in</html>"} {
				info, err := s.cluster.restore(s.T, substitutingStore{s.store, o.name(), page}, Point{})
				require.NotErrorIs(s, err, ErrUnreachable)
				require.True(s, err != nil || info.Last == s.cluster.end())
			}
		}
	})
}

// lateStore lists an object only some time after it was stored.
type lateStore struct {
	*memoryStore
	delay  time.Duration
	stored map[string]time.Time
}

func (s lateStore) Put(ctx context.Context, name string, from io.Reader, sizeHint int64) error {
	s.with(func() { s.stored[name] = time.Now() })
	return s.memoryStore.Put(ctx, name, from, sizeHint)
}

func (s lateStore) List(ctx context.Context, prefix string) ([]Object, error) {
	listed, err := s.memoryStore.List(ctx, prefix)
	s.with(func() {
		listed = slices.DeleteFunc(listed, func(o Object) bool { return time.Since(s.stored[o.Name]) < s.delay })
	})
	return listed, err
}

func TestLateListingsCauseNoFurtherFullBackups(t *testing.T) {
	slowtest.Mark(t)
	for _, delay := range []time.Duration{3 * time.Second, 100 * time.Second} {
		play(t, func(s scene) {
			ctx, cancel := context.WithTimeout(s.Context(), 17*time.Minute)
			defer cancel()
			ended := make(chan error)
			go func() { ended <- run(ctx, s.cluster, lateStore{s.store, delay, map[string]time.Time{}}, Options{}) }()
			s.cluster.write(10*time.Second, 16*time.Minute)
			require.NoError(s, <-ended)
			require.Len(s, s.store.named(kindFull), 1)
			require.Less(s, len(s.store.named(kindTail)), 200, "merged tails are deleted")
			require.Equal(s, s.cluster.end(), s.mustRestore(Point{}).Last)
		})
	}
}
