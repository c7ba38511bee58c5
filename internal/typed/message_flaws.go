package typed

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// A flaw is a part of a message that a row would lose, or that is not protobuf (design/tables.md#pointers-and-messages).
// Repairing an invalid string instead would change data in silence, and could merge the keys of a map.
type flaw struct {
	refusal string // it is replicated, so it has only paths and numbers
	text    string // the string that is not UTF-8, or "" for any other flaw
}

func (e *encoder) noteInvalidText(n *node, number protoreflect.FieldNumber, text string) {
	e.flaws = append(e.flaws, flaw{fmt.Sprintf("%s.%d: %v", n.place(), number, errNotUTF8), text})
}

// noteUnknownFields treats an extension like an unknown field, because that depends on whether a build has linked it.
func (e *encoder) noteUnknownFields(n *node, m protoreflect.Message) {
	for r := (wireReader{data: m.GetUnknown()}); len(r.data) > 0; {
		number, wire, err := r.tag()
		if err != nil || wire == endGroupWire || r.skip(number, wire) != nil {
			e.flaws = append(e.flaws, flaw{refusal: n.place() + " has unknown fields that are not valid wire bytes"})
			break
		}
		e.noteUnknownNumber(n, number)
	}
	if n.isExtensible {
		for _, number := range extensionsOf(m) {
			e.noteUnknownNumber(n, number)
		}
	}
}

func extensionsOf(m protoreflect.Message) (numbers []protoreflect.FieldNumber) {
	for d := range m.Range {
		if d.IsExtension() {
			numbers = append(numbers, d.Number())
		}
	}
	return numbers
}

func (e *encoder) noteUnknownNumber(n *node, number protoreflect.FieldNumber) {
	if !n.dropsNumber(number) {
		e.flaws = append(e.flaws, flaw{refusal: fmt.Sprintf("%s.%d is an unknown field or an extension, which the row would lose; "+
			"send the message itself in the command, or unmarshal it with DiscardUnknown", n.place(), number)})
	}
}

// dropsNumber reports whether the program declares a number of the message n as dropped.
func (n *node) dropsNumber(number protoreflect.FieldNumber) bool {
	return slices.Contains(n.dropped, strconv.Itoa(int(number)))
}

// refuseFlaws ends the application's function if the row that was just encoded has a flaw that old, the row it replaces, lacks.
// Otherwise a row that a lower level has stored could not be written back. It keeps the output of that encoding.
func (t *table) refuseFlaws(old []byte) {
	stored := map[flaw]bool{}
	if old != nil {
		row, e := reflect.New(t.codec.root.typ).Elem(), encoder{format: rowFormat, plainAddresses: t.codec.encoder.plainAddresses}
		t.mustRead(t.codec.decode(old, row))
		if e.value(t.codec.root, row) == nil { // If a method fails, no flaw counts as stored.
			for _, f := range e.flaws {
				stored[f] = true
			}
		}
	}
	var refusals []string
	for _, f := range t.codec.encoder.flaws {
		if !stored[f] {
			refusals = append(refusals, f.refusal)
		}
	}
	if refusals != nil {
		t.fail("cannot store a row: " + slices.Min(refusals)) // The order of the flaws depends on that of maps.
	}
}
