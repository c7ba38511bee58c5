package server

import (
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// readMachine calls read in the apply queue, and then done with its error. If the replica stops first, it calls only done.
func (g *group) readMachine(what string, read func() error, done func(error)) {
	g.applyQueue.push(replica.NewReadJob(what, read, done))
}

// submitRows serves the method rows. Its barrier makes the read linearizable, and fails on a replica that serves no reads.
func (s *Server) submitRows(id raft.GroupID, request wire.RowsRequest, done Completion) {
	g, err := s.findGroup(id)
	if err != nil {
		done.Complete(nil, err)
		return
	}
	s.submitQuery(id, replica.Query{BarrierOnly: true, Done: &rowsRead{g, request, done}})
}

// rowsRead is the Completion of that barrier.
type rowsRead struct {
	g       *group
	request wire.RowsRequest
	done    Completion
}

// Complete implements Completion.
func (r *rowsRead) Complete(_ []byte, err error) {
	if err != nil {
		r.done.Complete(nil, err)
		return
	}
	var encoded []byte
	read := func() error {
		page, err := r.g.replica.Applier.Rows(r.request)
		if err == nil {
			encoded, err = wire.EncodeClientValue(page)
		}
		return err
	}
	r.g.readMachine("read rows", read, func(err error) { r.done.Complete(encoded, err) })
}

// encodedSchema returns the result of the method schema.
func (s *Server) encodedSchema(id raft.GroupID) ([]byte, error) {
	g, err := s.findGroup(id)
	if err != nil {
		return nil, err
	}
	return wire.EncodeClientValue(wire.ClientSchema{Items: g.replica.Applier.Rules().Schema})
}
