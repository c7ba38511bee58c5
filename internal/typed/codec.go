package typed

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"

	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// A Codec describes the state, command and result types of a model. It is safe for concurrent use.
type Codec struct {
	state, command, result reflect.Type
	empty                  reflect.Value // a copy of the empty state, without the pointer to it
	// whole has every field active. It is built at its first use, because a model in a package variable is created
	// before the program can register encoders with the library.
	whole func() *trees
}

// trees holds the three trees of a model under one schema.
type trees struct {
	state, command, result *tree
	items                  []string // the program's own schema, sorted; nil if it is too large
}

// NewCodec returns the codec of a model, or an error if a type contains something that cannot be encoded.
func NewCodec(empty reflect.Value, command, result reflect.Type) (*Codec, error) {
	c := &Codec{state: empty.Type(), command: command, result: result}
	root := c.state
	if root.Kind() == reflect.Pointer {
		root = root.Elem()
	} else if root.Kind() != reflect.Map {
		return nil, fmt.Errorf("the state is a %s, which the apply function cannot change: use a pointer or a map", c.state)
	}
	for i, t := range []reflect.Type{root, command, result} {
		if err := checkType(t, i > 0); err != nil {
			return nil, err
		}
	}
	if empty.IsNil() {
		return nil, fmt.Errorf("the empty state is a nil %s; pass a non-nil value that apply can modify", c.state)
	}
	c.empty, c.whole = clone(reflect.Indirect(empty)), sync.OnceValue(c.newTrees)
	return c, nil
}

func (c *Codec) newTrees() *trees {
	t := &trees{
		state:   newTree(stateRoot, c.empty.Type(), c.empty),
		command: newTree(commandRoot, c.command, reflect.Value{}),
		result:  newTree(resultRoot, c.result, reflect.Value{}),
	}
	if items := slices.Concat(t.state.items, t.command.items, t.result.items); len(items) <= itemsMax {
		slices.Sort(items)
		t.items = items
	}
	return t
}

// treesUnder returns the trees in which exactly the given items are active.
func (c *Codec) treesUnder(items []string) (*trees, error) {
	t, active := c.newTrees(), parseItems(items)
	if t.items == nil {
		return nil, fmt.Errorf("the types of this program have more than %d paths to fields, which is too many for a schema; use fewer", itemsMax)
	}
	for _, r := range []*tree{t.state, t.command, t.result} {
		if err := r.activate(active); err != nil {
			return nil, err
		}
	}
	return t, nil
}

// Schema returns one item for each type and field, such as "state.Accounts[].Balance int64".
func (c *Codec) Schema() []string {
	if items := c.whole().items; items != nil {
		return slices.Clone(items)
	}
	return []string{noSchemaItem}
}

// activeSchema returns the items of a group's schema, or nil if they stand for none.
func activeSchema(items []string) []string {
	if slices.Equal(items, []string{noSchemaItem}) {
		return nil
	}
	return items
}

// EncodeCommand encodes the command to which its argument points.
func (c *Codec) EncodeCommand(command any) ([]byte, error) {
	return encode(commandFormat, c.whole().command.root, reflect.ValueOf(command).Elem())
}

// answerCode begins an answer, which is an array of the reason for a refusal and the result.
const answerCode = 0x92

// DecodeAnswer decodes an answer into the result to which its second argument points. refusal is empty unless the
// command was refused.
func (c *Codec) DecodeAnswer(answer []byte, result any) (refusal string, err error) {
	d := decoder{reader: reader{data: answer}, depthMax: stackDepthMax, checked: true}
	if refusal, err = d.refusal(); err != nil || refusal != "" {
		return refusal, err
	}
	return "", d.explain(d.decode(c.whole().result.root, reflect.ValueOf(result).Elem()))
}

// Refusal returns the reason for which an answer refuses its command, or "".
func Refusal(answer []byte) (string, error) { return (&reader{data: answer}).refusal() }

func (r *reader) refusal() (string, error) {
	code, err := r.code()
	if err != nil {
		return "", err
	}
	if !isArray(code) {
		return "", errNoAnswer
	}
	if length, err := r.arrayLength(code); err != nil || length != int64(answerCode&msgpcode.FixedArrayMask) {
		return "", errNoAnswer
	}
	reason, err := r.bytes()
	return string(reason), err
}

var errNoAnswer = errors.New("it is not an array of a refusal and a result")
