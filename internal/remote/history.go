package remote

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// reviewPause is the least time between two searches for voters. During a failover, a client meets the same server of
// another cluster many times a second.
const reviewPause = time.Second

// minorityHold is how long a minority of its history keeps a client from another one. It covers the restart of a server.
const minorityHold = time.Minute

var (
	errOtherHistory = wire.Reword(wire.ErrCluster, "the server has a different history than this client's cluster: "+
		"it was created or restored separately under the same name")
	// ErrStranger postpones a server until the review of PreferCommonest. Its address has not failed.
	ErrStranger  = wire.Reword(wire.ErrNotReady, "the server names other addresses than the configured ones, so the client first asks those")
	errNoHistory = wire.Reword(wire.ErrNotReady, "the server is waiting for a cluster")
)

// HistoryGuard keeps all connections of a client in one history, because two clusters can have the same name
// (design/clients.md#histories). It is safe for concurrent use. A nil guard accepts every server.
type HistoryGuard struct {
	given     []string        // the addresses that the client was configured with
	addresses func() []string // all servers that the client knows
	own       func() string   // see Bind; nil unless the client belongs to a member

	bound   atomic.Pointer[string] // the latest history that own has reported; it overrides kept
	kept    atomic.Pointer[string] // the history in which the client has worked, or nil
	doubted atomic.Pointer[string] // the history of a server that was refused because of kept; nil after the review
	hold    atomic.Pointer[string] // why a review has kept the history; nil once a server has served data
	// early identifies a connection that has served data, but whose hello was answered before the cluster had a history.
	early atomic.Pointer[wire.ClientHello]
	// choiceWait is the argument of PreferCommonest, until the given addresses have been asked. Otherwise it is nil.
	choiceWait atomic.Pointer[time.Duration]

	reviewing     chan struct{} // a lock in the form of a channel with capacity 1
	confirmedAt   time.Time     // when a review last kept the history; guarded by reviewing, like the next fields
	minoritySince time.Time     // when a review first found only a minority; zero if none has since the last majority
	minorityNext  raft.Index    // the end of the longest log at that time
}

// NewHistoryGuard returns a guard that has no history yet. addresses returns all servers that the client knows.
func NewHistoryGuard(given []string, addresses func() []string) *HistoryGuard {
	return &HistoryGuard{given: given, addresses: addresses, reviewing: make(chan struct{}, 1)}
}

// Bind makes the guard accept only the history of a member's own server. own must not block, and returns "" while that
// server has no history. Call Bind before the client's first call.
func (g *HistoryGuard) Bind(own func() string) {
	g.own = own
	g.boundHistory()
}

// boundHistory returns the history of the member's own server, or nil. It outlasts a repair, which empties the store.
func (g *HistoryGuard) boundHistory() *string {
	if g.own != nil {
		if history := g.own(); history != "" {
			g.bound.Store(&history)
		}
	}
	return g.bound.Load()
}

// Keep records that a server has served the application's data. A mere answer does not count, because the client must still
// be able to leave a stray server that has no leader.
func (g *HistoryGuard) Keep(hello *wire.ClientHello) {
	if g != nil && g.hold.Load() != nil {
		g.hold.Store(nil)
	}
	switch {
	case g == nil || hello.HistoryID == nil || g.kept.Load() != nil:
	case hello.HasHistory():
		history := *hello.HistoryID
		g.kept.CompareAndSwap(nil, &history)
	default:
		g.early.Store(hello)
	}
}

// Refresh copies the history from a later response to hello into the first one on the same connection.
func (g *HistoryGuard) Refresh(first, later *wire.ClientHello) {
	first.HistoryID = later.HistoryID
	if g != nil && g.early.CompareAndSwap(first, nil) {
		g.Keep(first)
	}
}

// Check returns an error if no call may go to a server now. It does not block. After an error, call Review, and ask the
// server again later.
func (g *HistoryGuard) Check(hello *wire.ClientHello) error {
	if g == nil || hello.HistoryID == nil {
		return nil
	}
	if bound := g.boundHistory(); bound != nil {
		return compareHistories(bound, hello)
	}
	err := g.compare(g.kept.Load(), hello)
	if err != nil {
		g.doubted.Store(hello.HistoryID)
	}
	return err
}

// Accepts reports whether Check would succeed. It causes no review.
func (g *HistoryGuard) Accepts(hello *wire.ClientHello) bool {
	return g == nil || hello.HistoryID == nil || g.compare(cmp.Or(g.boundHistory(), g.kept.Load()), hello) == nil
}

// compare is like compareHistories, but also refuses a server for which PreferCommonest needs a review.
func (g *HistoryGuard) compare(expected *string, hello *wire.ClientHello) error {
	if expected != nil || g.choiceWait.Load() == nil || !hello.HasHistory() {
		return compareHistories(expected, hello)
	}
	named := 0
	for _, address := range g.given {
		if slices.ContainsFunc(hello.Members, func(m wire.ClientAddress) bool { return m.Address == address }) {
			named++
		}
	}
	if named <= len(g.given)/2 {
		return ErrStranger
	}
	return nil
}

func compareHistories(expected *string, hello *wire.ClientHello) error {
	switch {
	case expected == nil || *expected == *hello.HistoryID:
		return nil
	case !hello.HasHistory():
		return errNoHistory
	}
	return errOtherHistory
}

// admit is Check and Review for a Stream. It accepts a server without a history, whose status an administrator needs.
func (g *HistoryGuard) admit(ctx context.Context, d Dialer, hello *wire.ClientHello) error {
	if !hello.HasHistory() {
		return nil
	}
	err := g.Check(hello)
	if err == nil || g.bound.Load() != nil {
		return err
	}
	g.Review(ctx, d)
	return compareHistories(g.kept.Load(), hello)
}

// Review gives up the history in which the client has worked if too few of its servers answer, so that a program
// outlives a cluster that was built again. It returns at once unless Check has refused a server.
func (g *HistoryGuard) Review(ctx context.Context, d Dialer) {
	other := g.doubted.Load()
	if other == nil {
		return
	}
	select {
	case g.reviewing <- struct{}{}:
		defer func() { <-g.reviewing }()
	case <-ctx.Done():
		return
	}
	defer g.doubted.Store(nil)
	kept := g.kept.Load()
	if wait := g.choiceWait.Load(); wait != nil && kept == nil {
		g.chooseCommonest(ctx, d, *wait)
		g.choiceWait.Store(nil)
	}
	if kept == nil || time.Since(g.confirmedAt) < reviewPause {
		return
	}
	found := g.search(ctx, d, *kept)
	if ctx.Err() != nil {
		return
	}
	// A log that has grown shows that the history has had a leader since the last review, so this is another outage.
	if g.minoritySince.IsZero() || found.next > g.minorityNext {
		g.minoritySince, g.minorityNext = time.Now(), found.next
	}
	switch commonest := CommonestHistory(found.given); {
	case found.majority != nil:
		g.minoritySince = time.Time{}
		g.stay(*kept, *other, "while the voters at "+strings.Join(found.majority, ", "))
	case len(found.own) > 0 && commonest != "" && commonest != *kept:
		g.move(&commonest)
	case len(found.own) > 0 && time.Since(g.minoritySince) < minorityHold:
		slices.Sort(found.own)
		g.stay(*kept, *other, "for up to a minute, while the servers at "+strings.Join(found.own, ", "))
	default:
		g.move(nil)
	}
}

func (g *HistoryGuard) stay(kept, other, while string) {
	g.confirmedAt = time.Now()
	if other != "" {
		hold := fmt.Sprintf("another cluster with this name has history %s, but the client stays with history %s %s answer; "+
			"if they are left over from a cluster that was replaced, stop them", other, kept, while)
		g.hold.Store(&hold)
	}
}

// move changes to a history. With nil, the client takes the next one that serves it.
func (g *HistoryGuard) move(to *string) {
	g.minoritySince = time.Time{}
	g.kept.Store(to)
	g.hold.Store(nil)
}

// PreferCommonest makes a new client begin in the history that answers at most of its given addresses, and at two or more.
// The client asks them, for at most wait, only if it meets a server that does not name most of them as its members.
func (g *HistoryGuard) PreferCommonest(wait time.Duration) {
	if len(g.given) >= 3 {
		g.choiceWait.Store(&wait)
	}
}

// chooseCommonest returns as soon as more than half of the given addresses agree.
func (g *HistoryGuard) chooseCommonest(ctx context.Context, d Dialer, wait time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	survey := Survey{Question: Question{Dialer: d.AnyHistory(), Group: raft.DefaultGroup, NeedsGroup: true}, Addresses: g.given}
	var answers []Answer
	counts := make(map[string]int)
	for a := range survey.Answers(ctx) {
		answers = append(answers, a)
		counts[a.history()]++
		if counts[a.history()] > len(g.given)/2 {
			break
		}
	}
	if history := CommonestHistory(answers); history != "" && counts[history] > 1 {
		g.kept.CompareAndSwap(nil, &history)
	}
}

// CommonestHistory returns the history that more answers report than any other, or "" if there is none.
func CommonestHistory(answers []Answer) (commonest string) {
	counts, most := make(map[string]int), 0
	for i := range answers {
		history := answers[i].history()
		counts[history]++
		switch {
		case history == "":
		case counts[history] > most:
			commonest, most = history, counts[history]
		case counts[history] == most:
			commonest = ""
		}
	}
	return commonest
}

// Explain adds to the error of a call that has waited in vain which voters keep the client from another history, if any do.
func (g *HistoryGuard) Explain(err error) error {
	if g != nil {
		if hold := g.hold.Load(); hold != nil {
			return fmt.Errorf("%w; %s", err, *hold)
		}
	}
	return err
}

// historySearch is what the servers have answered about one history. If it has a majority, its other fields are incomplete.
type historySearch struct {
	majority []string   // the addresses of a majority of the history's voters, or nil if fewer answer
	own      []string   // the addresses of all its servers that answer
	next     raft.Index // the end of the longest log among those
	given    []Answer   // from the given addresses, of any history
}

func (g *HistoryGuard) search(ctx context.Context, d Dialer, history string) (found historySearch) {
	d.ResponseBytesMax = 0
	// The search must end before the timeout of the connection that waits for it.
	progress.Note(ctx)
	question := Question{Dialer: d.AnyHistory(), Group: raft.DefaultGroup, NeedsGroup: true, Timeout: d.Timeout() * 2 / 3, Repeat: true}
	survey := Survey{Question: question, Addresses: g.addresses()}
	voters := make(map[raft.ServerID]string)
	for a := range survey.Answers(ctx) {
		if slices.Contains(g.given, a.Address) {
			found.given = append(found.given, a)
		}
		if a.history() != history {
			continue
		}
		found.own, found.next = append(found.own, a.Address), max(found.next, a.Replica().Next)
		membership := a.Replica().Membership.Membership
		if !membership.IsVoter(a.Server, a.Status.Store) {
			continue
		}
		voters[a.Server] = a.Address
		if len(voters) > len(membership.Voters)/2 {
			found.majority = slices.Sorted(maps.Values(voters))
			break
		}
	}
	return found
}
