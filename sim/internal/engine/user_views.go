package engine

import (
	"bytes"

	"github.com/oarlock/oarlock/internal/apply"
)

// heldView is a view of the user's state machine, with a query that the machine itself has answered at the view's moment.
type heldView struct {
	view   apply.MachineView
	count  uint64
	query  []byte
	answer userAnswer
}

// useView follows each query, if a server would run it on a view. It either takes a view, or repeats the earlier query on that
// view, which all commands, restores and migrations since then must have left as it was.
func (g *userMachine) useView(count uint64, q []byte, answer userAnswer) {
	viewer, held := apply.ViewerOf(g.machine), g.held
	if viewer == nil {
		return
	}
	if held == nil {
		g.oracle.callMachine(g, count, nil, "View", func() { g.held = &heldView{viewer.View(), count, bytes.Clone(q), answer} })
		return
	}
	g.held = nil
	defer held.view.Close()
	var result []byte
	var err error
	if !g.oracle.callMachine(g, count, nil, "Query of "+formatBytes(held.query), func() { result, err = held.view.Query(held.query) }) {
		return
	}
	if string(result) != held.answer.result || (err != nil) != held.answer.failed {
		g.oracle.fail(checkUserQuery, g, count, nil, nil,
			"the query %s returns %s on server %d, which %s, but %s if later commands pass it; make it depend only on the state",
			formatBytes(held.query), formatBytes([]byte(held.answer.result)), g.server, g.oracle.describePosition(held.count), formatBytes(result))
	}
}
