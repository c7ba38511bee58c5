package apply

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// releasedSessions is a reference model of the session rules of release 0.1.0. It handles one entry at a time, without
// batches. Servers of different versions execute the same log, and a new version replays the log of an old one, so the
// outcome of an entry must never change. Do not change this model unless a log entry marks where the new rules begin.
type releasedSessions struct {
	limits raft.GroupLimits
	open   []*releasedSession // least recently used first
}

type releasedSession struct {
	wire.Session
	results []wire.Result // by sequence
}

func (t *releasedSessions) find(id uint64) *releasedSession {
	for _, s := range t.open {
		if s.ID == id {
			return s
		}
	}
	return nil
}

func (t *releasedSessions) drop(id uint64) {
	t.open = slices.DeleteFunc(t.open, func(s *releasedSession) bool { return s.ID == id })
}

func (t *releasedSessions) use(s *releasedSession, index raft.Index, time int64) {
	t.drop(s.ID)
	t.open = append(t.open, s)
	s.UsedIndex, s.UsedTime = uint64(index), time
}

func (t *releasedSessions) expire(time int64) {
	t.open = slices.DeleteFunc(t.open, func(s *releasedSession) bool { return s.UsedTime+t.limits.SessionExpiryNanos <= time })
}

// command returns the outcome of a command in a session. It calls execute if the command must run.
func (t *releasedSessions) command(c wire.Command, index raft.Index, time int64, execute func() []byte) ([]byte, error) {
	s := t.find(c.Session)
	if s == nil {
		return nil, wire.ErrSessionExpired
	}
	t.use(s, index, time)
	if c.Floor > s.Floor {
		s.Floor = c.Floor
		s.results = slices.DeleteFunc(s.results, func(r wire.Result) bool { return r.Sequence < s.Floor })
	}
	if c.Sequence < s.Floor || c.Sequence-s.Floor >= uint64(t.limits.SessionResultsMax) {
		return nil, wire.ErrSequence
	}
	kept := 0
	for k := range s.results {
		if s.results[k].Sequence == c.Sequence {
			return cachedOutcome(&s.results[k])
		}
		kept += len(s.results[k].Result)
	}
	if kept >= int(t.limits.SessionResultBytes) {
		return nil, wire.ErrSequence
	}
	r := wire.Result{Sequence: c.Sequence, Result: execute()}
	if len(r.Result) > int(t.limits.ResultBytesMax) {
		r.Code, r.Result = wire.CodeResultTooLarge, nil
	}
	s.results = append(s.results, r)
	slices.SortFunc(s.results, func(a, b wire.Result) int { return cmp.Compare(a.Sequence, b.Sequence) })
	return cachedOutcome(&r)
}

func (t *releasedSessions) session(e wire.SessionEntry, index raft.Index, time int64) ([]byte, error) {
	switch s := t.find(e.Session); {
	case e.Op == wire.SessionOpen:
		for len(t.open) >= int(t.limits.SessionsMax) {
			t.drop(t.open[0].ID)
		}
		t.use(&releasedSession{Session: wire.Session{ID: uint64(index), Floor: 1}}, index, time)
		return wire.AppendSessionID(nil, uint64(index)), nil
	case e.Op == wire.SessionClose:
		t.drop(e.Session)
	case s == nil:
		return nil, wire.ErrSessionExpired
	default:
		t.use(s, index, time)
	}
	return nil, nil
}

// image encodes the table as a snapshot header.
func (t *releasedSessions) image(t0 *testing.T, at wire.Applied) []byte {
	var images []SessionImage
	for _, s := range t.open {
		image := SessionImage{Session: s.Session, results: s.results}
		image.Results = uint32(len(s.results))
		images = append(images, image)
	}
	return encodeHeader(t0, at, images)
}

func encodeHeader(t *testing.T, at wire.Applied, images []SessionImage) []byte {
	var b bytes.Buffer
	require.NoError(t, WriteHeader(&b, at, images))
	return b.Bytes()
}

// sizedResults is a state machine that records the indexes it executes. The first byte of a command is the size of its
// result, and the content of the result depends on the number of earlier commands.
type sizedResults struct {
	executed []uint64
	calls    int // the number of non-empty calls to ApplyBatch or ApplyDurable
	bound    int // the maximum size of a result; 0 means no limit
}

func (m *sizedResults) Apply(e statemachine.Entry) []byte {
	m.executed = append(m.executed, e.Index)
	size := int(e.Command[0])
	if m.bound > 0 {
		size = min(size, m.bound)
	}
	return bytes.Repeat([]byte{byte(len(m.executed))}, size)
}

func (m *sizedResults) Query([]byte) ([]byte, error) { return nil, nil }

func (m *sizedResults) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(nil), nil
}

func (m *sizedResults) Restore(io.Reader) error { return nil }

type batchSizedResults struct{ sizedResults }

func (m *batchSizedResults) ApplyBatch(entries []statemachine.Entry, results [][]byte) {
	m.calls++
	for i, e := range entries {
		results[i] = m.Apply(e)
	}
}

// boundedSizedResults declares the maximum size of its results.
type boundedSizedResults struct{ batchSizedResults }

func (m *boundedSizedResults) ResultBytesMax() int { return m.bound }

// partialSizedResults ends a batch at its limit, and also at random if random is set.
type partialSizedResults struct {
	batchSizedResults
	limit   int
	random  *rand.Rand
	overrun bool // ignore the limit
}

func (m *partialSizedResults) PartialResultBytes() int { return m.limit }

func (m *partialSizedResults) ApplyPartial(entries []statemachine.Entry, results [][]byte) (n int) {
	m.calls++
	for size := 0; n < len(entries) && (size < m.limit || m.overrun); {
		results[n] = m.Apply(entries[n])
		size, n = size+len(results[n]), n+1
		if m.random != nil && m.random.IntN(20) == 0 {
			break
		}
	}
	return n
}

// durableSizedResults stores the server's records, as a durable machine must.
type durableSizedResults struct {
	batchSizedResults
	records map[string][]byte
}

func (m *durableSizedResults) Load() (uint64, []statemachine.Record, error) { return 0, nil, nil }

func (m *durableSizedResults) ApplyDurable(entries []statemachine.Entry, results [][]byte, _ uint64, changes func() []statemachine.Record) error {
	if len(entries) > 0 {
		m.ApplyBatch(entries, results)
	}
	for _, r := range changes() {
		if r.Value == nil {
			delete(m.records, string(r.Key))
		} else {
			m.records[string(r.Key)] = bytes.Clone(r.Value)
		}
	}
	return nil
}

func (m *durableSizedResults) RestoreDurable(io.Reader, uint64, []statemachine.Record) error {
	return nil
}

// limitedSizedResults is a BatchLimiter that fails on a larger batch.
type limitedSizedResults struct{ *durableSizedResults }

func (limitedSizedResults) BatchCommandsMax() int { return 2 }

func (m limitedSizedResults) ApplyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record) error {
	if len(entries) > m.BatchCommandsMax() {
		return fmt.Errorf("the batch has %d commands", len(entries))
	}
	return m.durableSizedResults.ApplyDurable(entries, results, through, changes)
}

// storedSessions decodes the session table from the stored records.
func (m *durableSizedResults) storedSessions(t *testing.T) []SessionImage {
	var records []statemachine.Record
	for k, v := range m.records {
		records = append(records, statemachine.Record{Key: []byte(k), Value: v})
	}
	_, images, err := decodeRecords(records)
	require.NoError(t, err)
	restored := newSessionTable(raft.GroupLimits{})
	restored.restore(images)
	return restored.capture()
}

// logGenerator generates a random log, block by block.
type logGenerator struct {
	random   *rand.Rand
	limits   raft.GroupLimits
	next     raft.Index
	time     int64
	chain    uint64
	sessions []uint64 // every session that was opened, including closed ones
	clients  map[uint64]*generatedClient
}

// generatedClient numbers commands like a client that keeps up to window commands in flight.
type generatedClient struct{ next, floor, window uint64 }

func newLogGenerator(seed uint64) *logGenerator {
	r := rand.New(rand.NewPCG(seed, 0))
	pick := func(of ...uint32) uint32 { return of[r.IntN(len(of))] }
	return &logGenerator{random: r, next: 1, clients: map[uint64]*generatedClient{}, limits: raft.GroupLimits{
		SessionsMax: pick(1, 3, 10), SessionResultsMax: pick(1, 4, 20), SessionResultBytes: pick(1, 30, 200, 2000),
		SessionExpiryNanos: int64(pick(20, 500)), ResultBytesMax: pick(5, 30, 200),
	}}
}

// command usually returns the next command of a correct client. Sometimes it returns a retry, or random numbers.
func (h *logGenerator) command() wire.Command {
	c := wire.Command{Command: []byte{byte(h.random.IntN(1 + h.random.IntN(1+int(h.limits.ResultBytesMax)+3)))}}
	if len(h.sessions) == 0 || h.random.IntN(10) == 0 {
		return c
	}
	c.Session = h.sessions[max(0, len(h.sessions)-1-h.random.IntN(4))]
	client := h.clients[c.Session]
	switch h.random.IntN(12) {
	case 0:
		c.Sequence, c.Floor = 1+uint64(h.random.IntN(int(client.next)+3)), uint64(h.random.IntN(int(client.next)+3))
	case 1, 2:
		c.Sequence, c.Floor = client.floor+uint64(h.random.IntN(int(client.next-client.floor)+1)), client.floor
	default:
		for client.next-client.floor >= client.window || client.next > client.floor && h.random.IntN(3) == 0 {
			client.floor++
		}
		c.Sequence, c.Floor = client.next, client.floor
		client.next++
	}
	return c
}

// block generates the next block, and calls each for every entry in it.
func (h *logGenerator) block(each func(kind raft.Kind, index raft.Index, body []byte)) raft.Block {
	if h.random.IntN(3) == 0 {
		h.time += int64(h.random.IntN(1 + h.random.IntN(30)))
	}
	kind, count := raft.KindCommand, 1+h.random.IntN(1+h.random.IntN(30))
	switch n := h.random.IntN(30); {
	case n < 3 || len(h.sessions) == 0:
		kind, count = raft.KindSession, 1
	case n == 3:
		kind, count = raft.KindClock, 1
	}
	buf := make([]byte, raft.BlockHeaderSize)
	for i := range count {
		index, body := h.next+raft.Index(i), []byte(nil)
		switch kind {
		case raft.KindCommand:
			body = wire.AppendCommand(nil, h.command())
		case raft.KindSession:
			e := wire.SessionEntry{Op: wire.SessionOpen}
			if len(h.sessions) > 0 && h.random.IntN(2) == 0 {
				e = wire.SessionEntry{Op: wire.SessionOp(2 + h.random.IntN(2)), Session: h.sessions[h.random.IntN(len(h.sessions))]}
			} else {
				h.sessions = append(h.sessions, uint64(index))
				h.clients[uint64(index)] = &generatedClient{next: 1, floor: 1, window: 1 + uint64(h.random.IntN(int(h.limits.SessionResultsMax)))}
			}
			body = wire.AppendSessionEntry(nil, e)
		}
		buf = raft.AppendEntry(buf, body)
		each(kind, index, body)
	}
	b := raft.NewBlock(raft.BlockMeta{
		Group: 1, First: h.next, Count: uint32(count), Term: 1, Kind: kind, Time: h.time, Chain: h.chain,
	}, buf)
	h.next, h.chain = b.Next(), b.ChainAfter()
	return b
}

// formatOutcome formats an outcome as a client sees it: the result, or the error code.
func formatOutcome(result []byte, err error) string {
	if err != nil {
		return fmt.Sprintf("error %d", wire.CodeOf(err))
	}
	return fmt.Sprintf("%x", result)
}

type outcomeRecorder struct{ answer *string }

// Complete implements Completion.
func (s outcomeRecorder) Complete(result []byte, err error) { *s.answer += formatOutcome(result, err) }

func TestOutcomesMatchTheReleasedVersionForAnyBatching(t *testing.T) {
	slowtest.Mark(t)
	for seed := range uint64(100) {
		for _, kind := range []string{"plain", "batches", "bounded", "partial", "durable", "limited"} {
			compareWithReleased(t, seed, kind)
		}
	}
}

func compareWithReleased(t *testing.T, seed uint64, kind string) {
	h := newLogGenerator(seed)
	released, alone := &releasedSessions{limits: h.limits}, new(sizedResults)
	durable := &durableSizedResults{records: map[string][]byte{}}
	var machine statemachine.StateMachine
	var own *sizedResults
	switch kind {
	case "plain":
		own = new(sizedResults)
		machine = own
	case "batches":
		m := new(batchSizedResults)
		machine, own = m, &m.sizedResults
	case "bounded":
		alone.bound = 1 + h.random.IntN(12)
		m := &boundedSizedResults{batchSizedResults{sizedResults{bound: alone.bound}}}
		machine, own = m, &m.sizedResults
	case "partial":
		m := &partialSizedResults{limit: 1 + h.random.IntN(1+h.random.IntN(100)), random: rand.New(rand.NewPCG(seed, 1))}
		machine, own = m, &m.sizedResults
	case "durable":
		machine, own = durable, &durable.sizedResults
	case "limited":
		machine, own = limitedSizedResults{durable}, &durable.sizedResults
	}
	a := New(t.Context(), Config{Group: 1, Machine: machine})
	a.feed.marking = true
	var skipped []raft.Index // the commands that the model has not executed
	bootstrap := &raft.Birth{Limits: h.limits}
	for step := range 40 {
		var want []string
		got := make([]string, 0, 1000) // the waiters point into this slice, so it must not be reallocated
		batch := &Batch{Bootstrap: bootstrap, From: h.next}
		for range 1 + h.random.IntN(6) {
			b := h.block(func(kind raft.Kind, index raft.Index, body []byte) {
				released.expire(h.time)
				want, got = append(want, ""), append(got, "")
				batch.Waiters = append(batch.Waiters, Waiter{Index: index, Term: 1, Done: outcomeRecorder{&got[len(got)-1]}})
				switch kind {
				case raft.KindCommand:
					c, err := wire.DecodeCommand(body)
					require.NoError(t, err)
					execute := func() []byte { return alone.Apply(statemachine.Entry{Index: uint64(index), Command: c.Command}) }
					if c.Session != 0 {
						want[len(want)-1] = formatOutcome(released.command(c, index, h.time, execute))
						if _, executed := slices.BinarySearch(alone.executed, uint64(index)); !executed {
							skipped = append(skipped, index)
						}
					} else if result := execute(); len(result) > int(h.limits.ResultBytesMax) {
						want[len(want)-1] = formatOutcome(nil, wire.ErrResultTooLarge)
					} else {
						want[len(want)-1] = formatOutcome(result, nil)
					}
				case raft.KindSession:
					e, err := wire.DecodeSessionEntry(body)
					require.NoError(t, err)
					want[len(want)-1] = formatOutcome(released.session(e, index, h.time))
				default: // clock entries have no waiter
					batch.Waiters = batch.Waiters[:len(batch.Waiters)-1]
				}
			})
			batch.Blocks = append(batch.Blocks, ChainedBlock{b, b.ChainAfter()})
		}
		batch.To = h.next
		done, err := a.Execute(batch)
		require.NoError(t, err)
		require.True(t, done)
		where := fmt.Sprintf("%s, seed %d, step %d, limits %+v", kind, seed, step, h.limits)
		if !slices.Equal(want, got) { // require.Equal alone is slow
			require.Equal(t, want, got, "answers: "+where)
		}
		if !slices.Equal(alone.executed, own.executed) {
			require.Equal(t, alone.executed, own.executed, "executed: "+where)
		}
		require.True(t, slices.Equal(skipped, a.feed.coverage.marks), "the feed's marks: "+where)
		state := released.image(t, a.appliedRecord())
		require.Equal(t, state, encodeHeader(t, a.appliedRecord(), a.sessions.capture()), "state: "+where)
		if kind == "durable" {
			require.Equal(t, state, encodeHeader(t, a.appliedRecord(), durable.storedSessions(t)), "records: "+where)
		}
	}
}
