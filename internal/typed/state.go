package typed

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/vmihailenco/msgpack/v5/msgpcode"

	"github.com/oarlock/oarlock/statemachine"
)

// A State is one replica's state, together with its group's active schema and whether the group is finalized. It is not
// safe for concurrent use.
type State struct {
	codec  *Codec
	legacy bool     // the group is not finalized
	items  []string // the active schema; nil if there is none
	trees  *trees

	root  reflect.Value // the state's value; always addressable
	value any           // root as the application's type
	used  bool          // root may differ from the empty state

	timers []*Timers            // the Timers fields of root, in the order of Codec.timers
	topics *statemachine.Topics // the Topics field of root, or nil if it has none
}

// NewState returns an empty state. Until SetSchema is called, its group counts as finalized, and every field as active.
func (c *Codec) NewState() (*State, error) {
	s := &State{codec: c, trees: c.whole(), items: c.whole().items}
	if s.items == nil && slices.ContainsFunc(c.calls[1:], func(s signature) bool { return s.kind == commandRoot }) {
		return nil, errTooManyPaths // Without a schema, a named command would never become active.
	}
	return s, s.makeEmpty()
}

// makeEmpty sets the state to the result of encoding and restoring the empty state. A group without a schema uses the
// encoding of 0.2.0, even if that loses a part of the empty state, because the group's log entries were executed on the
// state without that part.
func (s *State) makeEmpty() error {
	whole := &State{codec: s.codec, trees: s.codec.whole(), items: []string{}}
	empty := clone(s.codec.empty)
	if s.items == nil {
		old := &State{codec: s.codec, trees: whole.trees, legacy: true}
		if data, err := encode(releaseFormat, whole.trees.state.root, empty); err == nil && old.Restore(data) == nil {
			s.setRoot(old.root)
			return nil
		} // Fall back to the current format: 0.2.0 could not have started with this state.
	}
	whole.root = empty
	if err := whole.reload(); err != nil {
		return fmt.Errorf("the empty state does not survive a snapshot: %w", err)
	}
	s.setRoot(whole.root)
	return nil
}

func (s *State) setRoot(root reflect.Value) {
	s.root, s.timers = root, nil
	for _, f := range s.codec.timers {
		s.timers = append(s.timers, timersIn(root.Field(f.index)))
	}
	if i := topicsField(root.Type()); i >= 0 {
		s.topics = root.Field(i).Addr().Interface().(*statemachine.Topics)
	}
	if s.codec.state.Kind() == reflect.Pointer {
		root = root.Addr().Convert(s.codec.state)
	}
	s.value = root.Interface()
}

// reload takes a snapshot and restores it, so that the state equals that of a replica which starts from the snapshot.
func (s *State) reload() error {
	data, err := s.Snapshot()
	if err != nil {
		return err
	}
	return s.Restore(data)
}

// Read returns the state as a value of the model's state type. The caller must not change it.
func (s *State) Read() any { return s.value }

// Topics returns the topics that the state holds, or nil.
func (s *State) Topics() *statemachine.Topics { return s.topics }

// Modify is like Read, but the caller may change the state.
func (s *State) Modify() any {
	s.used = true
	return s.value
}

// SetSchema sets the schema under which the current state, or the next snapshot to be restored, was written. legacy is true if
// the group is not finalized. SetSchema fails, and changes nothing, if the program would lose or misread a part of the state.
func (s *State) SetSchema(legacy bool, items []string) error {
	items = activeSchema(items)
	t, err := s.treesFor(items)
	if err != nil {
		return err
	}
	return s.setRules(legacy, items, t)
}

func (s *State) treesFor(items []string) (*trees, error) {
	switch {
	case len(items) == 0:
		return s.codec.whole(), nil
	case slices.Equal(items, s.items):
		return s.trees, nil
	}
	return s.codec.treesUnder(items)
}

func (s *State) setRules(legacy bool, items []string, t *trees) error {
	hadSchema := s.items != nil
	s.legacy, s.items, s.trees = legacy, append([]string(nil), items...), t
	if !s.used && hadSchema != (s.items != nil) {
		return s.makeEmpty()
	}
	return nil
}

// ChangeSchema activates a schema. Fields that it adds get their initial values, unless it is the group's first schema.
func (s *State) ChangeSchema(next []string) error {
	next = activeSchema(next)
	t, err := s.treesFor(next)
	if err != nil {
		return err
	}
	if s.items != nil && slices.ContainsFunc(t.state.items, func(item string) bool { return has(next, item) && !has(s.items, item) }) {
		// Reload the state to reset the new fields. Some replicas have written to them, while others have restored a
		// snapshot without them.
		if err := s.reload(); err != nil {
			return fmt.Errorf("cannot give the new fields their initial values: %w", err)
		}
	}
	if s.items == nil && s.used {
		// Check whether the state is still empty. If so, activating the first schema restores the initial values that 0.2.0's
		// encoding lost. Compare contents instead of trusting s.used, which Restore sets and which can therefore differ
		// between replicas.
		empty, err := s.codec.NewState()
		if err = cmp.Or(err, empty.SetSchema(true, nil)); err != nil {
			return err
		}
		s.used = hashOf(t.state.root, s.root) != hashOf(t.state.root, empty.root)
	}
	return s.setRules(false, next, t)
}

func has(sorted []string, item string) bool {
	_, found := slices.BinarySearch(sorted, item)
	return found
}

// Snapshot encodes the active fields of the state.
func (s *State) Snapshot() ([]byte, error) {
	n := s.trees.state.root
	if s.items != nil {
		return encode(typedState, n, s.root)
	}
	root := s.root
	switch { // Write nil as an empty value, because 0.2.0 does not restore nil.
	case n.kind == reflect.Slice && root.IsNil():
		root = clone(reflect.MakeSlice(n.typ, 0, 0))
	case n.kind == reflect.Map && root.IsNil():
		root = clone(reflect.MakeMap(n.typ))
	}
	return encode(untypedState, n, root)
}

// Restore replaces the state with a snapshot. After an error, the state is unchanged.
func (s *State) Restore(snapshot []byte) error {
	n := s.trees.state.root
	canBeNil := s.codec.state.Kind() == reflect.Pointer && (n.kind == reflect.Slice || n.kind == reflect.Map || n.paired)
	if len(snapshot) > 0 && snapshot[0] == msgpcode.Nil && !canBeNil {
		return errors.New("it contains no state")
	}
	d := decoder{reader: reader{data: snapshot}, depthMax: stackDepthMax, snapshot: true, checked: !s.legacy, closed: !s.legacy, typed: s.items != nil}
	root := reflect.New(n.typ).Elem()
	if err := d.decode(n, root); err != nil {
		return d.explain(err)
	}
	s.setRoot(root)
	s.used = true
	return nil
}

// Hash returns a hash of the active fields of the state.
func (s *State) Hash() uint64 { return hashOf(s.trees.state.root, s.root) }

func (s *State) commandDecoder(call Call, command []byte) decoder {
	return decoder{reader: reader{data: argumentOf(call, command)}, depthMax: commandDepthMax, checked: true, closed: s.items != nil}
}

// Decoding a command may allocate memoryBytesBase bytes, plus memoryBytesPerByte for each byte of input.
const (
	memoryBytesBase    = 64 << 20
	memoryBytesPerByte = 64
)

func memoryBudget(data []byte) int64 { return memoryBytesBase + memoryBytesPerByte*int64(len(data)) }

// Admit returns an error if a command should not enter the log. call must be the result of AdmitName for that command.
func (s *State) Admit(call Call, command []byte) error {
	d := s.commandDecoder(call, command)
	// Limit memory here, but not when executing a command: the sizes of types differ between builds, so replicas could disagree.
	d.budget = memoryBudget(command)
	return d.explain(d.decode(s.trees.calls[call].argument.root, reflect.New(s.codec.calls[call].argument).Elem()))
}

// DecodeCommand decodes a committed command. into must point to a zero value of the argument's type. Every replica gets
// the same error, except for a *LackError.
func (s *State) DecodeCommand(call Call, command []byte, into any) error {
	d := s.commandDecoder(call, command)
	if s.legacy {
		d.depthMax, d.checked = stackDepthMax, false
	}
	return d.decode(s.trees.calls[call].argument.root, reflect.ValueOf(into).Elem())
}
