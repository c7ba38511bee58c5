package server_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

// tableLedger rejects commands without a schema, as a layer with tables does.
type tableLedger struct {
	statemachine.StateMachine
	hasSchema bool
}

func (*tableLedger) DeclaresTables() bool        { return true }
func (*tableLedger) Schema() []string            { return []string{"a table"} }
func (*tableLedger) ChangeSchema([]string) error { return nil }

func (l *tableLedger) SetSchema(active statemachine.Schema) error {
	l.hasSchema = active.Items != nil
	return nil
}

func (l *tableLedger) Admit([]byte) error {
	if !l.hasSchema {
		return errors.New("no schema")
	}
	return nil
}

// lateReports drops all notices for a while.
type lateReports struct {
	transport.Transport
	until time.Time
}

func (l lateReports) Send(messages []raft.Message) {
	l.Transport.Send(slices.DeleteFunc(slices.Clone(messages), func(m raft.Message) bool {
		return m.Type == raft.MessageNotice && time.Now().Before(l.until)
	}))
}

func TestCommandsForTablesAreRejectedOnlyIfNoFirstSchemaCanCome(t *testing.T) {
	for _, manual := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c, until := newCluster(t, 3), time.Now().Add(20*time.Second)
			c.options = func(o *server.Options) {
				o.Group.StateMachine, o.Group.ManualFinalize = &tableLedger{StateMachine: o.Group.StateMachine}, manual
				o.Transport = lateReports{o.Transport, until}
			}
			c.start()
			_, err := c.leader().server.Propose(t.Context(), raft.DefaultGroup, []byte("early"))
			if manual {
				require.ErrorIs(t, err, server.ErrRejected)
				return
			}
			require.ErrorIs(t, err, server.ErrNotReady)
			require.ErrorContains(t, err, "waits for its first schema")
			time.Sleep(30 * time.Second) // virtual
			c.propose("late")
		})
	}
}
