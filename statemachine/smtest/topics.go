package smtest

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/internal/topics"
	"github.com/oarlock/oarlock/statemachine"
)

const (
	// waitersMax is how many queries wait at a time. Each of them runs after every entry.
	waitersMax = 48
	// queriesPerEntry is how many other queries are tried after each entry, to find new waiters.
	queriesPerEntry = 4
)

// waiter is a query for which Query returned NotYet, together with the topics that it waits for.
type waiter struct {
	query  []byte
	topics []string
}

// topicCheck holds waiting queries as a server does.
type topicCheck struct {
	m       *subject
	waiters []waiter
	next    int // the next query to try
}

// checkTopics looks for a waiting query that becomes answerable although the state machine marked none of its topics as
// changed. On a server, its caller would keep waiting.
func (s *suite) checkTopics() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	c := &topicCheck{m: m}
	if marks, err := c.marks(); marks == nil {
		return err // Skip a machine that marks no topics: its waiting queries rerun after every batch.
	}
	if err := c.addWaiters(len(s.queries)); err != nil {
		return err
	}
	for _, st := range s.script {
		err := c.execute(st.String(), func() error { _, err := m.apply(st); return err })
		if err == nil {
			err = c.expireBeforeNext(st)
		}
		if err != nil {
			return st.wrapError(err)
		}
	}
	return nil
}

// expireBeforeNext calls Expire if a timer is due before the next command. Otherwise that command might expire the data
// itself, and Expire would go untested.
func (c *topicCheck) expireBeforeNext(st step) error {
	script := c.m.suite.script
	due, ok, err := c.m.nextDue()
	if err != nil || !ok || st.number+1 < len(script) && due > script[st.number+1].entry.Time {
		return err
	}
	return c.execute("Expire after "+st.String(), func() error {
		return c.m.expire(c.m.machine.(statemachine.Scheduled), st.clockIndex(), max(due, c.m.now))
	})
}

func (c *topicCheck) marks() (marks *topics.Set, err error) {
	if marker, ok := c.m.machine.(statemachine.TopicMarker); ok {
		err = catchPanic("MarkedTopics", func() { marks = (*topics.Set)(marker.MarkedTopics()) })
	}
	return marks, err
}

// execute runs one entry, and then all waiting queries.
func (c *topicCheck) execute(what string, entry func() error) error {
	marks, err := c.marks()
	if marks != nil {
		marks.Begin()
	}
	if err = errors.Join(err, entry()); err != nil {
		return err
	}
	keys, all := []topics.Key(nil), true
	if marks, err = c.marks(); err != nil {
		return err
	} else if marks != nil {
		keys, all = marks.End()
	}
	kept := c.waiters[:0]
	for _, w := range c.waiters {
		woken := all || slices.ContainsFunc(w.topics, func(t string) bool { return slices.Contains(keys, topics.KeyOf(t)) })
		notYet, err := c.ask(w.query)
		switch {
		case err != nil:
			return err
		case !woken && notYet == nil:
			return fmt.Errorf("the query %s waited for the topics %q and has an answer after %s, which marked none of "+
				"them, so its caller would keep waiting; mark the topic as changed there", machinetest.Shown(w.query), w.topics, what)
		case !woken:
			kept = append(kept, w)
		case notYet != nil && len(notYet.Topics) > 0:
			kept = append(kept, waiter{w.query, slices.Clone(notYet.Topics)})
		}
	}
	c.waiters = kept
	return c.addWaiters(queriesPerEntry)
}

// addWaiters runs the next n queries, and adds those that wait for topics to the waiters. Beyond waitersMax it drops
// the oldest waiters, because they may be waiting for a change that no command makes.
func (c *topicCheck) addWaiters(n int) error {
	queries := c.m.suite.queries
	for range n {
		q := queries[c.next%len(queries)]
		c.next++
		if slices.ContainsFunc(c.waiters, func(w waiter) bool { return bytes.Equal(w.query, q) }) {
			continue
		}
		notYet, err := c.ask(q)
		if err != nil {
			return err
		}
		if notYet != nil && len(notYet.Topics) > 0 {
			c.waiters = append(c.waiters, waiter{q, slices.Clone(notYet.Topics)})
			c.waiters = c.waiters[max(0, len(c.waiters)-waitersMax):]
		}
	}
	return nil
}

// ask runs a query, and returns its NotYetError if the query must wait. notYet is nil if Query returns an answer or any
// other error.
func (c *topicCheck) ask(q []byte) (notYet *statemachine.NotYetError, err error) {
	what := "Query of " + machinetest.Shown(q)
	c.m.suite.recordCall(what)
	err = catchPanic(what, func() {
		_, answer := c.m.machine.Query(bytes.Clone(q))
		errors.As(answer, &notYet)
	})
	return notYet, err
}
