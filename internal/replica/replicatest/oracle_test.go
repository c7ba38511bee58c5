package replicatest_test

import (
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

var (
	chaosSeeds = flag.Int("chaos.seeds", 0, "how many runs, if not the usual number")
	chaosFrom  = flag.Uint64("chaos.from", 1000, "the first run's seed")
)

// oracle runs the clients of a chaos run, and checks that all their responses fit one history.
type oracle struct {
	c            *chaos
	number       int
	closed       bool // the clients start no new operations
	ops          []*operation
	reads        []*readResult
	clients      [3]*sessionClient
	highestCount int // the highest command count in any response so far
	attempts     []*attempt
}

// operation is one command, with all its attempts.
type operation struct {
	command       string
	session       uint64
	sequence      uint64
	countBefore   int // the number of commands known to be executed before the first attempt
	attempts      int
	result        string // the first result
	err           error  // the refusal of a command without a session, which is tried only once
	answered      bool
	finished      bool // there will be no further attempt
	lastAttemptAt time.Duration
}

// attempt is one call to a server. It must be completed exactly once, unless the server crashes.
type attempt struct {
	run       int
	server    *chaosServer
	answers   int
	abandoned bool
}

type readResult struct {
	countBefore int
	n           int
	sum         uint64
	answered    bool
}

// sessionClient keeps a few commands in flight in a session.
type sessionClient struct {
	opening  bool
	openedAt time.Duration
	session  uint64
	next     uint64
	open     []*operation
}

// pickServer returns a random server, preferably the leader. It returns nil if the chosen server is down.
func (w *oracle) pickServer() *chaosServer {
	if w.c.random.IntN(2) == 0 {
		for _, s := range w.c.servers {
			if s.member != nil && s.member.Replica().Status().Role == raft.RoleLeader {
				return s
			}
		}
	}
	s := w.c.servers[w.c.random.IntN(members)]
	if s.member == nil {
		return nil
	}
	return s
}

func (w *oracle) beginAttempt(s *chaosServer) (*attempt, func()) {
	t := &attempt{run: s.runs, server: s}
	w.attempts = append(w.attempts, t)
	return t, func() {
		t.answers++
		if t.answers > 1 {
			w.c.t.Errorf("one attempt was answered %d times", t.answers)
		}
	}
}

// forgetAttempts drops the attempts on a server that crashes.
func (w *oracle) forgetAttempts(s *chaosServer) {
	kept := w.attempts[:0]
	for _, t := range w.attempts {
		if t.server == s && t.run == s.runs {
			t.abandoned = true
			continue
		}
		if t.answers == 0 {
			kept = append(kept, t)
		}
	}
	w.attempts = kept
}

// checkAllCompleted verifies that a stopped or idle server has completed every attempt.
func (w *oracle) checkAllCompleted(s *chaosServer) {
	for _, t := range w.attempts {
		if t.server == s && t.run == s.runs && t.answers == 0 {
			w.c.t.Errorf("server %d never answered an attempt", s.id)
		}
	}
}

func (w *oracle) nextCommand() string {
	w.number++
	switch n := w.c.random.IntN(40); {
	case n == 0:
		return fmt.Sprintf("big %d %09000d", w.number, 0)
	case n < 3:
		return fmt.Sprintf("due %d", w.number)
	case n < 5:
		return fmt.Sprintf("large %d", w.number)
	}
	return fmt.Sprintf("%d %0*d", w.number, 1+w.c.random.IntN(100), 0)
}

// tick lets each client act once.
func (w *oracle) tick() {
	for k := range w.clients {
		if w.clients[k] == nil {
			w.clients[k] = new(sessionClient)
		}
		w.stepSessionClient(w.clients[k])
	}
	if w.closed {
		return
	}
	if s := w.pickServer(); s != nil && w.c.random.IntN(3) == 0 {
		for range 1 + w.c.random.IntN(3) {
			o := &operation{command: w.nextCommand(), countBefore: w.highestCount, finished: true}
			w.ops = append(w.ops, o)
			w.propose(s, o, 0)
		}
	}
	if s := w.pickServer(); s != nil && w.c.random.IntN(3) == 0 {
		w.startRead(s)
	}
}

func (w *oracle) startRead(s *chaosServer) {
	r := &readResult{countBefore: w.highestCount}
	_, once := w.beginAttempt(s)
	s.member.Query(nil, server.Consistency{}, completionFunc(func(result []byte, err error) {
		once()
		if err != nil {
			return
		}
		w.c.coverage["read"]++
		r.answered = true
		_, err = fmt.Sscanf(string(result), "%d %d", &r.n, &r.sum)
		require.NoError(w.c.t, err)
		if r.n < r.countBefore {
			w.c.t.Errorf("a read saw %d commands, and %d were there before it was asked", r.n, r.countBefore)
		}
		w.highestCount = max(w.highestCount, r.n)
		w.reads = append(w.reads, r)
	}))
}

func (w *oracle) propose(s *chaosServer, o *operation, floor uint64) {
	o.attempts++
	o.lastAttemptAt = w.c.world.Now()
	_, once := w.beginAttempt(s)
	first := o.attempts == 1
	s.member.Propose(replica.Proposal{
		Group: 1, Kind: raft.KindCommand, Session: o.session, Sequence: o.sequence, Floor: floor, Command: []byte(o.command),
	}, completionFunc(func(result []byte, err error) {
		once()
		if errors.Is(err, server.ErrResultTooLarge) {
			w.c.coverage["too large"]++
			result, err = []byte("too large"), nil
		}
		if err == nil {
			w.checkResult(o, string(result), first)
			return
		}
		switch {
		case errors.Is(err, server.ErrUnknown):
			w.c.coverage["unknown"]++
			return
		case errors.Is(err, server.ErrSessionExpired):
			w.c.coverage["session expired"]++
			w.abandonSession(o.session)
		case errors.Is(err, server.ErrSequence) && !o.answered && !o.finished:
			// The session's window or result cache may be full. But a command without a result is never below the
			// floor.
			if strings.Contains(err.Error(), "below its floor") {
				w.c.t.Errorf("command %d of session %d was refused unanswered: %v", o.sequence, o.session, err)
			}
		}
		if o.session == 0 {
			w.c.coverage["refused"]++
			o.err = err
		}
	}))
}

func (w *oracle) checkResult(o *operation, result string, first bool) {
	w.c.coverage["answered"]++
	if o.answered {
		if o.result != result {
			w.c.t.Errorf("%s was answered %q and then %q", o.command, o.result, result)
		}
		return
	}
	if !first {
		w.c.coverage["retry answered"]++
	}
	o.answered, o.result = true, result
	var n int
	if _, err := fmt.Sscan(result, &n); err != nil {
		return // the result was too large to return
	}
	if n <= o.countBefore {
		w.c.t.Errorf("%s became command %d, and %d were there before it was asked for", o.command, n, o.countBefore)
	}
	w.highestCount = max(w.highestCount, n)
}

// abandonSession stops using an expired session. Its commands without a result may or may not have been executed.
func (w *oracle) abandonSession(session uint64) {
	for _, c := range w.clients {
		if c != nil && c.session == session {
			for _, o := range c.open {
				o.finished = true
			}
			*c = sessionClient{}
		}
	}
}

func (w *oracle) stepSessionClient(c *sessionClient) {
	now := w.c.world.Now()
	s := w.pickServer()
	if s == nil {
		return
	}
	if c.session == 0 {
		if w.closed || c.opening && now-c.openedAt < 500*time.Millisecond {
			return
		}
		c.opening, c.openedAt = true, now
		_, once := w.beginAttempt(s)
		at := c.openedAt
		s.member.Propose(replica.Proposal{Group: 1, Kind: raft.KindSession}, completionFunc(func(result []byte, err error) {
			once()
			if c.openedAt != at || c.session != 0 {
				return
			}
			c.opening = false
			if err == nil {
				c.session, err = server.SessionID(result)
				c.next = 1
				require.NoError(w.c.t, err)
			}
		}))
		return
	}
	for len(c.open) > 0 && c.open[0].answered {
		c.open[0].finished = true
		c.open = c.open[1:]
	}
	if len(c.open) < 4 && !w.closed && w.c.random.IntN(6) == 0 {
		o := &operation{command: w.nextCommand(), session: c.session, sequence: c.next, countBefore: w.highestCount}
		c.next++
		c.open = append(c.open, o)
		w.ops = append(w.ops, o)
		w.propose(s, o, c.open[0].sequence)
		return
	}
	if len(c.open) == 0 {
		return
	}
	// The client also retries completed commands, and may have several attempts in flight.
	o := c.open[w.c.random.IntN(len(c.open))]
	if now-o.lastAttemptAt > time.Duration(w.c.random.Int64N(int64(600*time.Millisecond))) {
		w.propose(s, o, c.open[0].sequence)
	}
}

// verify compares all responses with the commands that were executed.
func (w *oracle) verify() {
	t := w.c.t
	for _, s := range w.c.servers {
		w.checkAllCompleted(s)
	}
	machine := w.c.servers[0].machine
	at := make(map[string]int)
	for k, command := range machine.Commands {
		if at[command] != 0 {
			t.Errorf("%.40s was executed as command %d and as %d", command, at[command], k+1)
		}
		at[command] = k + 1
	}
	for _, o := range w.ops {
		n := at[o.command]
		switch {
		case o.answered && n == 0:
			t.Errorf("%.40s was answered and is not there", o.command)
		case o.answered && o.result != "too large" && o.result != fmt.Sprint(n):
			t.Errorf("%.40s was answered %s, and is command %d", o.command, o.result, n)
		case o.answered && (o.result == "too large") != strings.HasPrefix(o.command, "large "):
			t.Errorf("%.40s was answered %s", o.command, o.result)
		case o.err != nil && n != 0:
			t.Errorf("%.40s was refused (%v) and is command %d", o.command, o.err, n)
		case !o.answered && !o.finished:
			t.Errorf("%.40s was tried %d times and is never answered", o.command, o.attempts)
		}
	}
	for _, r := range w.reads {
		if r.n > len(machine.Sums) || r.n > 0 && machine.Sums[r.n-1] != r.sum {
			t.Errorf("a read saw %d commands that are not the first %d of those that were executed", r.n, r.n)
		}
	}
	if len(machine.Commands) < 50 {
		w.c.coverage["hardly anything executed"]++
	}
}
