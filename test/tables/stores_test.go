package tables

import (
	"bytes"
	"errors"
	"io"
	"iter"
	"math/rand/v2"
	"testing"
	"testing/iotest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
)

var errInjected = errors.New("injected failure")

// A strictStore gives its caller no more than rows.Store promises, and fails the test if the caller breaks a rule. It
// overwrites returned bytes as soon as they are invalid, and can fail one call.
type strictStore struct {
	rows.Memory
	t            *testing.T
	loadBytesMax int
	open         int // the trees and the views
	callsLeft    int // the call that makes it zero fails
}

func (s *strictStore) LoadBytesMax() int { return s.loadBytesMax }

func (s *strictStore) NewTree() rows.Tree {
	s.open++
	return &strictTree{inner: s.Memory.NewTree(), store: s}
}

// fail returns the error of a call that can have one.
func (s *strictStore) fail() error {
	s.callsLeft--
	if s.callsLeft == 0 {
		return errInjected
	}
	return nil
}

func (s *strictStore) require(condition bool, rule string) {
	if !condition {
		s.t.Fatal(rule)
	}
}

// A loan is a copy of bytes that the caller may read for a while.
type loan struct{ original, lent []byte }

func lend(b []byte) loan { return loan{b, bytes.Clone(b)} }

func (s *strictStore) takeBack(loans ...loan) {
	for _, l := range loans {
		s.require(bytes.Equal(l.original, l.lent), "the bytes of a tree are read-only")
		clear(l.lent)
	}
}

// lending passes loans to visit.
func (s *strictStore) lending(visit func(key, row []byte) bool) func(key, row []byte) bool {
	return func(key, row []byte) bool {
		lentKey, lentRow := lend(key), lend(row)
		more := visit(lentKey.lent, lentRow.lent)
		s.takeBack(lentKey, lentRow)
		return more
	}
}

type strictTree struct {
	inner     rows.Tree
	store     *strictStore
	latest    loan   // the result of Get
	loadedKey []byte // nil unless a load is unfinished
	isDropped bool
}

// use begins every call.
func (t *strictTree) use(isAllowedInLoad bool) rows.Tree {
	t.store.require(!t.isDropped, "a tree is used after Drop")
	t.store.require(isAllowedInLoad || t.loadedKey == nil, "a tree is used before FinishLoad")
	t.store.takeBack(t.latest)
	t.latest = loan{}
	return t.inner
}

func (t *strictTree) Get(key []byte) ([]byte, bool) {
	row, found := t.use(false).Get(key)
	t.latest = lend(row)
	return t.latest.lent, found
}

func (t *strictTree) Set(key, row []byte) { t.use(false).Set(key, row) }
func (t *strictTree) Delete(key []byte)   { t.use(false).Delete(key) }

func (t *strictTree) Range(span rows.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, row []byte) bool) { t.use(false).Range(span)(t.store.lending(yield)) }
}

func (t *strictTree) Load(key, row []byte) error {
	t.store.require(t.loadedKey == nil || bytes.Compare(t.loadedKey, key) < 0, "the keys of a load must rise")
	if err := t.store.fail(); err != nil {
		return err
	}
	t.loadedKey = append([]byte{}, key...)
	return t.use(true).Load(key, row)
}

func (t *strictTree) FinishLoad() error {
	if err := t.store.fail(); err != nil {
		return err
	}
	t.loadedKey = nil
	return t.use(true).FinishLoad()
}

func (t *strictTree) Freeze(at *rows.Moment) rows.Tree { return t.use(false).Freeze(at) }

func (t *strictTree) Drop() {
	t.use(true).Drop()
	t.isDropped = true
	t.store.open--
}

func (t *strictTree) View() (rows.View, error) {
	if err := t.store.fail(); err != nil {
		return nil, err
	}
	t.store.open++
	view, err := t.use(false).View()
	return &strictView{view, t.store}, err
}

type strictView struct {
	inner rows.View // nil after Close
	store *strictStore
}

func (v *strictView) Each(visit func(key, row []byte) bool) (failure error) {
	err := v.inner.Each(v.store.lending(func(key, row []byte) bool {
		failure = v.store.fail()
		return failure == nil && visit(key, row)
	}))
	return errors.Join(err, failure)
}

func (v *strictView) Close() error {
	view := v.inner
	v.inner = nil
	v.store.open--
	return view.Close()
}

// A pieceReader returns a few bytes at a time, and the end together with the last of them.
type pieceReader struct {
	r    *rand.Rand
	data *bytes.Reader
}

func (p pieceReader) Read(b []byte) (int, error) {
	n, err := p.data.Read(b[:min(len(b), 1+p.r.IntN(1<<p.r.IntN(14)))])
	if p.data.Len() == 0 {
		err = io.EOF
	}
	return n, err
}

// A shortWriter fails once, in the write that exceeds its limit.
type shortWriter struct{ left int }

func (w *shortWriter) Write(b []byte) (int, error) {
	before := w.left
	w.left -= len(b)
	if before >= 0 && w.left < 0 {
		return before, errInjected
	}
	return len(b), nil
}

// An environment has what the replicas of one history store their rows in, with random sizes.
type environment struct {
	t      *testing.T
	r      *rand.Rand
	disk   rows.Store
	strict *strictStore
}

// newEnvironment requires that the test drops all trees and closes all views.
func newEnvironment(t *testing.T, r *rand.Rand) environment {
	options := diskrows.Options{FS: vfs.NewMem(), Share: pick(r, 1, 1000), MemtableBytes: 32 << 10 << r.IntN(6), Sizes: diskrows.RandomSizes(r)}
	e := environment{t, r, openDiskWith(t, options), &strictStore{t: t}}
	t.Cleanup(func() { require.True(t, t.Failed() || e.strict.open == 0, "%d trees or views are left", e.strict.open) })
	return e
}

func (e environment) randomStore() rows.Store {
	e.strict.loadBytesMax = 1 + e.r.IntN(1<<e.r.IntN(14))
	return pick[rows.Store](e.r, e.disk, e.disk, e.strict, e.strict, rows.Memory{})
}

func (e environment) inPieces(snapshot []byte) io.Reader {
	return pieceReader{e.r, bytes.NewReader(snapshot)}
}

// withFailingStore lets a random call of the strict store fail. work must return an error exactly if it makes that call.
func (e environment) withFailingStore(work func() error) (hasFailed bool) {
	e.strict.callsLeft = 1 + e.r.IntN(2<<e.r.IntN(9))
	err := work()
	hasFailed, e.strict.callsLeft = e.strict.callsLeft <= 0, 0
	if hasFailed {
		require.ErrorIs(e.t, err, errInjected)
	} else {
		require.NoError(e.t, err)
	}
	return hasFailed
}

// failTransfers lets snapshots of a machine fail, and restores of another snapshot. The state must stay as it is.
func (e environment) failTransfers(m modelMachine, other []byte) {
	var own bytes.Buffer
	write := func(to io.Writer) error {
		snapshot, err := m.Snapshot()
		if err != nil {
			return err
		}
		_, err = snapshot.WriteTo(to)
		return errors.Join(err, snapshot.Close())
	}
	require.NoError(e.t, write(&own))
	hash := m.StateHash()
	require.ErrorIs(e.t, write(&shortWriter{e.r.IntN(min(own.Len(), 1<<e.r.IntN(20)))}), errInjected)
	e.withFailingStore(func() error { return write(io.Discard) })

	at := e.r.IntN(min(len(other), 1<<e.r.IntN(20)))
	damaged := bytes.Clone(other)
	damaged[at] ^= 1 << e.r.IntN(8)
	for _, stream := range []io.Reader{
		e.inPieces(damaged), e.inPieces(other[:at]), e.inPieces(append(bytes.Clone(other), 0)),
		io.MultiReader(e.inPieces(pick(e.r, other, other[:at])), iotest.ErrReader(errInjected)),
	} {
		require.Error(e.t, m.Restore(stream))
		require.Equal(e.t, hash, m.StateHash())
	}
	if !e.withFailingStore(func() error { return m.Restore(e.inPieces(other)) }) {
		require.NoError(e.t, m.Restore(&own))
	}
	require.Equal(e.t, hash, m.StateHash())
}
