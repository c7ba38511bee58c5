package typed

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// This file keeps a renamed field of a result from arriving as zero (design/upgrades.md#renamed-results).

// dropMark and the name of a dropped field form a key in an answer, whose value is nil. An older caller has no other way to
// tell a release that drops one field and adds another from one that renames a field.
const dropMark = "-"

const renameCure = "if the field was renamed, tag it `oarlock:\"was=%[1]s\"`; if it was removed, add _ struct{} `oarlock:\"dropped=%[1]s\"`"

// beginAnswerFields appends the header of a struct and its drop marks. It returns the fields that must follow, and their steps.
func (e *encoder) beginAnswerFields(n *node, fields []*field, steps []step) ([]*field, []step) {
	if n.replaced != "" { // Without the new name, an answer would only lack a field, which every caller accepts.
		fields, steps = n.listed, nil
	}
	e.out = appendLength(e.out, len(n.dropped)+len(fields), mapCodes)
	for _, name := range n.dropped {
		e.out = append(appendString(e.out, dropMark+name), msgpcode.Nil)
	}
	return fields, steps
}

// isDropMark reports whether an entry of a map, as its encoded key and value, is a drop mark.
func isDropMark(key, value []byte) bool {
	name, err := (&reader{data: key}).bytes()
	return err == nil && bytes.HasPrefix(name, []byte(dropMark)) && value[0] == msgpcode.Nil
}

// answerFields decodes a struct of an answer. It fails if that lacks a field and also has an unknown one.
func (d *decoder) answerFields(n *node, v reflect.Value, length int64) error {
	base := len(d.seen)
	d.seen = append(d.seen, make([]bool, 1+len(n.stored))...)
	var unknown []byte
	for next := 0; ; length-- {
		first := next
		next, length = d.runSteps(n.steps, first, v, length)
		for i := first; i < next; i++ { // The steps of a result pass over no field.
			d.seen[base+1+i] = true
		}
		if length == 0 {
			break
		}
		name, err := d.bytes()
		if err != nil {
			return err
		}
		if f := n.byName[string(name)]; f != nil {
			d.seen[base+f.position], next = true, f.position
			err = d.value(f.node, f.allocateIn(v))
		} else {
			if !d.isDropped(n, name, base) {
				unknown = name
			}
			err = d.skipValue()
		}
		if err != nil {
			return err
		}
	}
	lacked := slices.Index(d.seen[base+1:], false)
	d.seen = d.seen[:base]
	if unknown != nil && lacked >= 0 {
		return d.renameError(n, n.stored[lacked], unknown)
	}
	return nil
}

// isDropped reports whether either side declares a key that n lacks as dropped. A field with a drop mark counts as seen.
func (d *decoder) isDropped(n *node, key []byte, base int) bool {
	name, isMark := bytes.CutPrefix(key, []byte(dropMark))
	if f := n.byName[string(name)]; f != nil {
		d.seen[base+f.position] = true
	}
	return isMark || slices.Contains(n.dropped, string(key))
}

// renameError is not inlined, because stackDepthMax frames of its caller must fit on the stack.
//
//go:noinline
func (d *decoder) renameError(n *node, lacked *field, unknown []byte) error {
	return d.named(fmt.Errorf("%s lacks the field %s, and has the unknown field %.100q; in the newer of the two programs, %s",
		n.place(), lacked.name, unknown, fmt.Sprintf(renameCure, "OldName")))
}

// renamedResults describes each active field of a result that the program seems to have renamed without a tag.
func (t *trees) renamedResults() (texts []string) {
	for _, call := range t.calls {
		for _, n := range call.result.replacing {
			texts = append(texts, n.describeRename())
		}
	}
	return texts
}

func (n *node) describeRename() string {
	return fmt.Sprintf("this program has a new field in place of %s.%s, which callers of the previous program need; %s",
		n.path, n.replaced, fmt.Sprintf(renameCure, n.replaced))
}

// admitResult rejects a command whose result would have neither name of a renamed field, so that no caller could notice.
func (s *State) admitResult(call Call) error {
	if replacing := s.trees.calls[call].result.replacing; replacing != nil && s.hidesEditsOfResults() {
		return errors.New(replacing[0].describeRename())
	}
	return nil
}
