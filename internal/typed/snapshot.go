package typed

import (
	"errors"
	"fmt"
	"io"
	"reflect"

	"github.com/vmihailenco/msgpack/v5/msgpcode"

	"github.com/oarlock/oarlock/statemachine"
)

// Snapshot encodes the active fields of the state.
func (s *State) Snapshot() ([]byte, error) {
	if s.items == nil {
		return s.legacySnapshot()
	}
	return encode(typedState, s.trees.state.root, s.root)
}

// Capture is like Snapshot, but the result refuses to write bytes that Restore would reject. It decodes them only when it
// is written, so commands do not wait for that.
func (s *State) Capture() (statemachine.Snapshot, error) {
	s.findInactiveWrites()
	data, err := s.Snapshot()
	if err != nil {
		return nil, err
	}
	if s.isLegacy() || !s.trees.state.hasDecoder { // Only a type's own decoding method can reject the encoder's output.
		return statemachine.Encoded(data), nil
	}
	return &checkedSnapshot{data, State{codec: s.codec, level: s.level, items: s.items, trees: s.trees}}, nil
}

// checkedSnapshot is a snapshot that restores its data before it writes it.
type checkedSnapshot struct {
	data  []byte
	blank State // has the rules of the captured state, and no value
}

// WriteTo implements statemachine.Snapshot.
func (c *checkedSnapshot) WriteTo(w io.Writer) (int64, error) {
	scratch := c.blank
	if err := scratch.Restore(c.data); err != nil {
		return 0, fmt.Errorf("no server could restore the state: %w; make the type's decoding method accept that value", err)
	}
	return statemachine.Encoded(c.data).WriteTo(w)
}

// Close implements statemachine.Snapshot.
func (*checkedSnapshot) Close() error { return nil }

// trySnapshot returns the error that a snapshot of the state would have.
func (s *State) trySnapshot() error {
	snapshot, err := s.Capture()
	if err == nil {
		_, err = snapshot.WriteTo(io.Discard)
	}
	return err
}

// Restore replaces the state with a snapshot. After an error, the state is unchanged.
func (s *State) Restore(snapshot []byte) error {
	n := s.trees.state.root
	canBeNil := s.codec.state.Kind() == reflect.Pointer && (n.kind == reflect.Slice || n.kind == reflect.Map || n.paired)
	if len(snapshot) > 0 && snapshot[0] == msgpcode.Nil && !canBeNil {
		return errors.New("it contains no state")
	}
	finalized := !s.isLegacy()
	d := decoder{reader: reader{data: snapshot}, depthMax: stackDepthMax, snapshot: true, checked: finalized, closed: finalized, typed: s.items != nil}
	root := reflect.New(n.typ).Elem()
	if err := d.decode(n, root); err != nil {
		return d.explain(err)
	}
	s.setRoot(root)
	s.discardInactiveWrites()
	s.used, s.unstorable = true, nil
	return nil
}

// reload takes a snapshot and restores it, so that the state equals that of a replica which starts from the snapshot.
func (s *State) reload() error {
	data, err := s.Snapshot()
	if err != nil {
		return err
	}
	return s.Restore(data)
}
