package servertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// ErrStopped means that the cluster has lost its majority because too many replicas have failed, for example after
// state machine panics. The error message includes the first failure.
var ErrStopped = errors.New("servertest: no majority, because too many replicas have stopped after a failure")

// stoppedError is the failure that stopped a server's replica.
type stoppedError struct {
	server raft.ServerID
	err    error
}

// Error describes the failure. For a panic, it includes the stack trace up to the server's call into the state machine.
func (e *stoppedError) Error() string {
	text := fmt.Sprintf("servertest: server %d has stopped after a failure: %v", e.server, e.err)
	var thrown interface{ Stack() string }
	if !errors.As(e.err, &thrown) {
		return text
	}
	const module = "github.com/oarlock/oarlock"
	for call := range strings.SplitSeq(thrown.Stack(), "\n") {
		if strings.HasPrefix(call, module+"/server.") || strings.HasPrefix(call, module+"/internal/apply.") {
			break
		}
		text += "\n    " + call
	}
	return text
}

func (e *stoppedError) Unwrap() error { return e.err }

// summary describes the failure in one line.
func (e *stoppedError) summary() string { return fmt.Sprintf("server %d: %v", e.server, e.err) }

// failureReporter reports failures to the test until the test ends. Package testing panics on a later report.
type failureReporter struct {
	mu   sync.Mutex
	test T // nil if failures are expected or the test has ended
}

func (t *failureReporter) report(err error) (reported bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.test != nil {
		t.test.Errorf("%v", err)
	}
	return t.test != nil
}

func (t *failureReporter) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.test = nil
}

// Failures returns the errors that have stopped replicas so far, oldest first. If the cluster was created with Start,
// each of these errors also fails the test, unless Options.FailuresExpected is set. Calls to Stop and Crash do not
// count as failures.
func (c *Cluster) Failures() []error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.failures)
}

// watchFailure waits until a server stops. It reports the cause, unless the test stopped or crashed the server.
func (m *member) watchFailure(s *server.Server) {
	<-s.Done()
	err := s.GroupErr(raft.DefaultGroup)
	if err == nil || errors.Is(err, server.ErrClosed) {
		err = s.Err() // the failure may be in an additional group that the test has opened
	}
	if !isFailure(err) {
		return
	}
	stopped := &stoppedError{server: m.id, err: err}
	m.mu.Lock()
	m.failed = stopped
	m.mu.Unlock()
	c := m.cluster
	if reported := c.recordFailure(stopped); c.checkFailure() && reported {
		c.closeClients()
	}
}

// recordFailure adds a failure to Failures, and reports whether it has failed the test.
func (c *Cluster) recordFailure(stopped *stoppedError) (reported bool) {
	c.mu.Lock()
	c.failures = append(c.failures, stopped)
	c.mu.Unlock()
	return c.reporter.report(stopped)
}

// checkFailure reports whether the group has lost its majority to failures, and if so cancels the cluster's pending
// calls. Once the test has stopped a failed server, which can then be restarted, checkFailure allows new calls again.
func (c *Cluster) checkFailure() (lost bool) {
	c.failureMu.Lock()
	defer c.failureMu.Unlock()
	why := c.majorityLostError()
	switch ended := c.runningCtx.Err() != nil; {
	case why != nil && !ended:
		c.cancelRunning(why)
	case why == nil && ended:
		c.runningCtx, c.cancelRunning = context.WithCancelCause(context.Background())
	}
	return why != nil
}

// majorityLostError returns an error if the voters that have not failed do not form a majority. A server that is merely
// down does not count as failed, because the test can start it.
func (c *Cluster) majorityLostError() error {
	all := c.allMembers()
	var failed []*member
	var first *stoppedError
	var newest raft.Status
	for _, m := range all {
		m.mu.Lock()
		s, f := m.server, m.failed
		m.mu.Unlock()
		if f != nil {
			failed = append(failed, m)
		}
		if first == nil {
			first = f
		}
		if s == nil {
			continue
		}
		st, _ := s.GroupStatus(raft.DefaultGroup)
		if newest.Membership.IsZero() || st.MembershipIndex > newest.MembershipIndex {
			newest = st.Status
		}
	}
	for _, half := range [][]raft.Member{newest.Membership.Voters, newest.Membership.Outgoing} {
		stand := len(half)
		for _, v := range half {
			if slices.ContainsFunc(failed, func(m *member) bool { return m.id == v.ID }) {
				stand--
			}
		}
		if len(half) > 0 && stand <= len(half)/2 {
			return fmt.Errorf("%w: %s", ErrStopped, first.summary())
		}
	}
	return nil
}

// withClusterContext runs a call with a context that is also cancelled when the group loses its majority to failures.
// The returned error then includes the failure.
func (c *Cluster) withClusterContext(ctx context.Context, call func(ctx context.Context) error) error {
	c.failureMu.Lock()
	able := c.runningCtx
	c.failureMu.Unlock()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(able, func() { cancel(context.Cause(able)) })()
	err := call(ctx)
	// Add the loss of the majority to an error that does not mention it, such as one from a closed client.
	if err != nil && able.Err() != nil && !errors.Is(err, ErrStopped) {
		return fmt.Errorf("%w (%w)", context.Cause(able), err)
	}
	return err
}
