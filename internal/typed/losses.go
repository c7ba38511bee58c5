package typed

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// Calls use a type's encoding method even if it cannot carry every value, because released programs may rely on that:
// a lone MarshalText may hash a password. So the encoder decodes what such a method writes, and judges each value.

// assessRisks lists the nodes at or below n that have a risk. It skips what only a type's own methods encode.
func (r *tree) assessRisks(n *node, seen map[*node]bool) {
	if n == nil || seen[n] {
		return
	}
	seen[n] = true
	n.assessRisk()
	if n.risk != "" {
		r.risky = append(r.risky, n)
	}
	if n.bytes || n.encoder != noMethod && (n.decoder != noMethod || n.risk == "") {
		return
	}
	r.assessRisks(n.key, seen)
	r.assessRisks(n.elem, seen)
	for _, f := range n.stored {
		r.assessRisks(f.node, seen)
	}
}

// assessRisk sets n.risk and n.omitted if the type's encoding method may lose data in a call.
func (n *node) assessRisk() {
	if n.encoder == noMethod || n.paired {
		return
	}
	switch n.omitted = omittedFields(n.typ); {
	case n.omitted != nil:
		n.risk = fmt.Sprintf("%s inherits an encoding method from an embedded field, and that method omits the field %s; "+
			"give the struct its own pair of methods, or use a struct that embeds nothing", n.typ, n.typ.FieldByIndex(n.omitted[0]).Name)
	case n.isEnum():
		n.risk = fmt.Sprintf("%s has a %s encoding method but no decoding method, so Go cannot read it in a result; "+
			"call Strict on the servers' model, which sends the number, or write MarshalJSON instead", n.typ, n.encoder)
	case n.encoder.writesBytes() && !methodSetOf(n.typ).paired:
		n.risk = fmt.Sprintf("%s has a %s encoding method but no matching decoding method, so the receiver gets the method's output; "+
			"if you want that, send the output itself, and otherwise use a type without that method (for JSON, write MarshalJSON)", n.typ, n.encoder)
	}
}

// omittedFields returns the indexes of the fields that t's encoding method cannot see, because t inherits it.
func omittedFields(t reflect.Type) (omitted [][]int) {
	encoder := methodSetOf(t).encoder
	if t.Kind() != reflect.Struct || encoder.isDeclaredBy(t) {
		return nil
	}
	inherits := false
	for f := range t.Fields() {
		if f.Anonymous && methodSetOf(f.Type).encoder == encoder {
			inherits = true
			for _, inner := range omittedFields(f.Type) {
				omitted = append(omitted, slices.Concat(f.Index, inner))
			}
		} else if f.IsExported() {
			omitted = append(omitted, f.Index)
		}
	}
	if !inherits {
		return nil
	}
	return omitted
}

var errLosesData = errors.New("it would lose data")

// risky appends a value of a call whose type has a risk. It refuses a value whose data would be lost. If the
// receiver gets another value in any other way, risky adds the risk to e.losses.
func (e *encoder) risky(n *node, v reflect.Value) error {
	start, isArgument := len(e.out), e.format == commandFormat
	if err := e.callLibrary(v); err != nil && !isArgument && n.hasLoneEncoder() {
		return e.plain(n, v) // Ignore the method, because a result that cannot be encoded stops every replica.
	} else if err != nil || n.isEnum() { // List no enum: a caller either reads its text, or gets an error.
		return err
	}
	received := reflect.New(n.typ).Elem()
	d := decoder{reader: reader{data: e.out[start:]}, depthMax: stackDepthMax}
	unreadable := d.value(n, received) != nil
	switch {
	case isArgument && unreadable && n.decoder == noMethod:
		// Ignore the method. No program relies on it, because the leader would reject its output.
		e.out = e.out[:start]
		return e.plain(n, v)
	case isArgument && unreadable: // The leader rejects the command, and names the cause.
	case !unreadable && !arrivesChanged(n, v, received):
	case isArgument && (!n.isText() || ignoresText(v, e.out[start:])):
		return fmt.Errorf("%w: %s", errLosesData, n.risk)
	case e.refusesLoss && !unreadable && !n.isText():
		return fmt.Errorf("%w: %s", errLosesData, n.risk)
	case !slices.Contains(e.losses, n):
		e.losses = append(e.losses, n)
	}
	return nil
}

// arrivesChanged reports whether a text has changed, or whether any other value or an omitted field has become zero.
func arrivesChanged(n *node, sent, received reflect.Value) bool {
	if n.isText() {
		return !bytes.Equal(textOf(sent), textOf(received))
	}
	if n.omitted == nil {
		return !isZero(sent) && isZero(received)
	}
	return slices.ContainsFunc(n.omitted, func(index []int) bool {
		return !isZero(sent.FieldByIndex(index)) && isZero(received.FieldByIndex(index))
	})
}

func (n *node) isText() bool { return n.kind == reflect.String || n.bytes }

// textOf returns a copy of the bytes of a string, byte slice or byte array.
func textOf(v reflect.Value) []byte {
	if v.Kind() == reflect.String {
		return []byte(v.String())
	}
	return bytes.Clone(v.Bytes())
}

// ignoresText reports whether the encoding method of v writes the same bytes for a text that differs in every position.
// That tells a method that hides a value from one that hashes or normalizes it.
func ignoresText(v reflect.Value, written []byte) bool {
	text, other := textOf(v), clone(v)
	for i := range text {
		text[i] ^= 1
	}
	if v.Kind() == reflect.String {
		other.SetString(string(text))
	} else {
		copy(other.Bytes(), text)
	}
	var e encoder
	return len(text) > 0 && e.callLibrary(other) == nil && bytes.Equal(e.out, written)
}
