//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// This file has the moves and rules of runs without faults, which show that no guard hurts a healthy cluster.

// mishap is like oneIn, for a fault or a mistake.
func (w *world) mishap(n int) bool { return !w.faultless && w.oneIn(n) }

// chooseSlowCalls decides which calls of the application are slow in a step.
func (w *world) chooseSlowCalls() {
	w.slowCalls = pick(w, queryCalls, queryCalls, commandCalls, commandCalls, captureCalls, writeCalls, restoreCalls, hashCalls)
	if w.move == "upgrade" && w.oneIn(2) {
		w.slowCalls = migrationCalls
	}
	w.service.slowCallsLeft = 2                         // More would make the replay of the log take minutes.
	if w.move == "saturation" || w.move == "catch-up" { // These allow no election at all, but a slow call may cause one.
		w.slowCalls, w.service.slowCallsLeft = queryCalls, 0
		return
	}
	w.logf("  %s take %v", w.slowCalls, w.callTime)
}

// request sends a query or a command that takes the given time to a group, through the client that also writes.
func (w *world) request(ctx context.Context, kind callKind, group int, length time.Duration) (err error) {
	name, to := w.slowName(length), w.service.writer.groups[group]
	if kind == queryCalls {
		err = w.service.awaitExpiry(ctx, to, name) // No timer has that name, so the query does not wait.
	} else {
		_, err = w.service.store(ctx, to, ballastSlots-1, []byte(name))
	}
	if err != nil {
		return fmt.Errorf("%s of %s, %s: %w", kind, w.ledgers[group].name, name, err)
	}
	return nil
}

// keepCallingSlowly is the worker that sends a step's slow queries or commands, whatever the operator is doing.
func (v *service) keepCallingSlowly(ctx context.Context) {
	for w := v.w; v.think(ctx); {
		if v.slowCallsLeft == 0 || w.slowCalls != queryCalls && w.slowCalls != commandCalls || rand.N(3) != 0 {
			continue
		}
		v.slowCallsLeft--
		call, cancel := context.WithTimeout(ctx, w.taskMax())
		err := w.request(call, w.slowCalls, rand.N(len(w.ledgers)), w.callTime)
		cancel()
		if ctx.Err() == nil {
			w.require(err, ruleProgress, "a slow call is not answered")
		}
	}
}

// callSlowly makes one slow call while the operator changes nothing. All other calls must succeed too.
func (w *world) callSlowly() {
	w.service.slowCallsLeft = 0
	w.service.stir()
	defer w.keepCalling(w.callMax())()
	switch w.slowCalls {
	case queryCalls, commandCalls:
		w.require(w.asClient(w.callMax(), func(ctx context.Context) error {
			return w.request(ctx, w.slowCalls, w.random.IntN(len(w.ledgers)), w.callTime)
		}), ruleProgress, "a slow call is not answered")
	case hashCalls:
		w.must("verify", w.cluster.file)
	default:
		w.must("snapshot", w.cluster.file)
	}
}

// busyCallTime is the length of a call in an overload. It is far below any timeout, so it justifies no election.
const busyCallTime = 50 * time.Millisecond

// overload lets many clients call a group at once, so that each waits for seconds. All must be answered.
func (w *world) overload() {
	const callsPerClient = 2
	w.service.slowCallsLeft = 0
	group, clients, kind := w.random.IntN(len(w.ledgers)), pick(w, 20, 100), pick(w, queryCalls, commandCalls)
	w.logf("  %d clients send %s of %v to %s", clients, kind, busyCallTime, w.ledgers[group].name)
	limit := w.callMax() + time.Duration(clients*callsPerClient)*busyCallTime
	w.service.stir()
	defer w.keepCalling(limit)()
	var callers sync.WaitGroup
	for range clients {
		callers.Go(func() {
			for range callsPerClient {
				err := w.asClient(limit, func(ctx context.Context) error { return w.request(ctx, kind, group, busyCallTime) })
				w.require(err, ruleProgress, "a call fails under overload")
			}
		})
	}
	callers.Wait()
}

// cause is something that justifies one election.
type cause struct {
	at    moment
	group raft.GroupID // 0 means each group
	what  string
}

// noteSlowCall records a cause, unless the call has run before.
func (w *world) noteSlowCall(group raft.GroupID, name string) {
	if !slices.ContainsFunc(w.causes, func(c cause) bool { return c.what == name }) {
		w.causes = append(w.causes, cause{w.Elapsed(), group, name})
	}
}

// noteServer records that the operator starts or stops a server.
func (w *world) noteServer(verb string, s *server) {
	if w.faultless && !s.cluster.temporary {
		w.causes = append(w.causes, cause{at: w.Elapsed(), what: fmt.Sprint(verb, " of server ", s)})
	}
}

// noteCommand records a command of the operator, if it may move a leadership.
func (w *world) noteCommand(args []string) {
	moves := slices.Contains([]string{"leader", "member", "group", "shards", "rollback"}, args[0])
	if w.faultless && moves && !slices.Contains([]string{"show", "list", "wait"}, args[1]) {
		w.causes = append(w.causes, cause{at: w.Elapsed(), what: taskOf(args)})
	}
}

// terms returns the term of each group.
func (w *world) terms() map[raft.GroupID]raft.Term {
	terms := map[raft.GroupID]raft.Term{}
	for _, s := range w.cluster.servers {
		w.require(w.asClient(w.callMax(), func(ctx context.Context) error {
			c := w.newClient(w.cluster, serviceName, only(s))
			status, err := c.ServerStatus(ctx, s.address())
			for _, g := range status.Groups {
				terms[g.Group] = max(terms[g.Group], g.Term)
				if g.Fenced != "" {
					w.fail(ruleCrash, "a replica has stopped without a fault", fmt.Sprintf("server %v, group %d: %s", s, g.Group, g.Fenced))
				}
			}
			return errors.Join(err, c.Close())
		}), ruleProgress, "Client.ServerStatus")
	}
	return terms
}

// checkElections waits until the cluster rests. Then no group may have had more elections than causes since the last check.
func (w *world) checkElections() {
	w.service.slowCallsLeft = 0
	w.checkRest(15*time.Second + w.callTime) // A leadership returns to its preferred server after ten seconds.
	before, terms := w.cluster.terms, w.terms()
	for _, group := range slices.Sorted(maps.Keys(before)) {
		causes := slices.DeleteFunc(slices.Clone(w.causes), func(c cause) bool { return c.group != 0 && c.group != group })
		allowed := raft.Term(len(causes))
		if len(w.ledgers) > 1 { // The servers spread the leaderships, so each may return.
			allowed *= 2
		}
		if terms[group] <= before[group]+allowed {
			continue
		}
		if terms[group] > before[group]+allowed+termsLostToSlowVotes(w.cluster.events, group, before[group]) {
			w.fail(ruleProgress, "an election has no cause", fmt.Sprintf("group %d: term %d, then %d, after %v", group, before[group], terms[group], causes))
		}
		w.excuse(voteOutlastsTransfer)
	}
	w.cluster.terms = terms
	// A call that is still running may yet cause its election.
	w.causes = slices.DeleteFunc(w.causes, func(c cause) bool { return c.at < w.Elapsed()-w.callTime })
}
