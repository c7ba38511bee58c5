package typed

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A protobuf message is a struct whose fields are named by their numbers (design/tables.md#pointers-and-messages). This file builds
// its nodes. message_rows.go stores it in a row, and message_encode.go and message_decode.go carry it in a call.

// messageKind is the kind of a node for a message.
const messageKind = timeKind + 1

// These texts are parts of descriptions in the schema.
const (
	messageDescription = "message"
	oneofMark          = " oneof="
)

// numberMax is the highest number that a field can have.
const numberMax = 1<<29 - 1

// isGenerated reports whether protoc-gen-go has generated the struct t.
func isGenerated(t reflect.Type) bool {
	if t.Kind() != reflect.Struct || t.NumField() == 0 || t.Field(0).Name != "state" {
		return false
	}
	state := t.Field(0).Type
	return state.Name() == "MessageState" && strings.HasPrefix(state.PkgPath(), "google.golang.org/protobuf/") &&
		reflect.PointerTo(t).Implements(reflect.TypeFor[protoreflect.ProtoMessage]())
}

// isMessage excludes generated types with encoding methods, which earlier releases treat as opaque.
func isMessage(t reflect.Type) bool { return isGenerated(t) && !methodSetOf(t).any() }

// messageIn returns the addressable struct v as a message.
func messageIn(v reflect.Value) protoreflect.Message {
	return v.Addr().Interface().(protoreflect.ProtoMessage).ProtoReflect()
}

// lacksDescriptor reports whether t points to a message whose package is still setting its variables.
func lacksDescriptor(t reflect.Type) bool {
	return t.Kind() == reflect.Pointer && isMessage(t.Elem()) && messageIn(reflect.New(t.Elem()).Elem()).Descriptor() == nil
}

// emptyMessage returns a new message of the struct type t.
func emptyMessage(t reflect.Type) protoreflect.Message {
	if lacksDescriptor(reflect.PointerTo(t)) {
		panic(fmt.Sprintf("oarlock: the message %s is used before its package is initialized; "+
			"a variable of that package may declare the model, but only a function may use it", t))
	}
	return messageIn(reflect.New(t).Elem())
}

// messageNode is what a node needs only if it is a message.
type messageNode struct {
	descriptor   protoreflect.MessageDescriptor // nil if only the active schema has the message
	isExtensible bool
	// byNumber has the program's fields. In a command, it also has the active ones that the program drops.
	byNumber map[protoreflect.FieldNumber]*field
}

// A shape says how many values a message's field has.
type shape int

const (
	plainShape    shape = iota // one, which is omitted if it is zero
	optionalShape              // none or one
	listShape
	mapShape
)

// A protoField is what a field needs only in a message.
type protoField struct {
	descriptor    protoreflect.FieldDescriptor // nil if only the active schema has the field
	number        protoreflect.FieldNumber
	shape         shape
	kind, keyKind protoreflect.Kind // of a value, and of a map's key
	oneof         protoreflect.Name // empty unless the field is in a declared oneof
	message       *node             // nil unless the values are messages
	values        *enumValues       // nil unless the values are enums that have name items
}

func newProtoField(d protoreflect.FieldDescriptor) *protoField {
	p := &protoField{descriptor: d, number: d.Number(), kind: d.Kind()}
	switch {
	case d.IsMap():
		p.shape, p.keyKind, p.kind = mapShape, d.MapKey().Kind(), d.MapValue().Kind()
	case d.IsList():
		p.shape = listShape
	case d.HasPresence():
		p.shape = optionalShape
	}
	if oneof := d.ContainingOneof(); oneof != nil && !oneof.IsSynthetic() {
		p.oneof = oneof.Name()
	}
	return p
}

func (p *protoField) hasMessages() bool {
	return p.kind == protoreflect.MessageKind || p.kind == protoreflect.GroupKind
}

// valuePath returns the path of the field's values, given that of the field.
func (p *protoField) valuePath(path string) string {
	if path != "" && (p.shape == listShape || p.shape == mapShape) {
		return path + "[]"
	}
	return path
}

// valueIn returns the field of m. ok is false if the field is not set, is empty, or has no presence and is zero.
func (p *protoField) valueIn(m protoreflect.Message) (v protoreflect.Value, ok bool) {
	if p.shape != plainShape && !m.Has(p.descriptor) {
		return v, false
	}
	v = m.Get(p.descriptor)
	return v, p.shape != plainShape || !isZeroScalar(p.kind, v)
}

// newMessageIn returns an empty value for a field of m that has messages.
func (p *protoField) newMessageIn(m protoreflect.Message) protoreflect.Message {
	switch v := m.NewField(p.descriptor); p.shape {
	case listShape:
		return v.List().NewElement().Message()
	case mapShape:
		return v.Map().NewValue().Message()
	default:
		return v.Message()
	}
}

// messageNodes is what a tree needs to build the nodes of messages.
type messageNodes struct {
	dropped  []droppedNumbers
	byPath   map[string]*node
	pathless map[protoreflect.FullName]*node
}

func newMessageNodes(dropped []droppedNumbers) messageNodes {
	return messageNodes{dropped, map[string]*node{}, map[protoreflect.FullName]*node{}}
}

// buildMessage returns the node for the type of m. If that is the node of an enclosing message, recursion is "^" and its path.
func (r *tree) buildMessage(m protoreflect.Message, path string) (n *node, recursion string) {
	name := m.Descriptor().FullName()
	if len(r.items) > itemsMax {
		path = ""
	}
	if n = r.messages.pathless[name]; n != nil && path == "" {
		return n, ""
	}
	isSame := func(n *node) bool { return n.descriptor != nil && n.descriptor.FullName() == name }
	if i := slices.IndexFunc(r.ancestors, isSame); i >= 0 && path != "" {
		return r.ancestors[i], recursionMark + r.ancestors[i].path
	}
	n = newMessageNode(reflect.TypeOf(m.Interface()).Elem(), path)
	n.descriptor, n.dropped, r.hasMessage = m.Descriptor(), r.messages.droppedIn(name), true
	n.isExtensible = n.descriptor.ExtensionRanges().Len() > 0
	if path == "" {
		r.messages.pathless[name] = n
	} else {
		r.messages.byPath[path], r.ancestors = n, append(r.ancestors, n)
		r.listedMessages = append(r.listedMessages, n)
		defer func() { r.ancestors = r.ancestors[:len(r.ancestors)-1] }()
	}
	for i := range n.descriptor.Fields().Len() {
		n.flat = append(n.flat, n.addField(newProtoField(n.descriptor.Fields().Get(i))))
	}
	slices.SortFunc(n.flat, func(a, b *field) int { return cmp.Compare(a.proto.number, b.proto.number) })
	n.byName, n.listed = map[string]*field{}, n.flat
	for _, f := range n.flat {
		n.byName[f.name] = f
		r.buildMessageField(n, f, m)
	}
	n.selectStored()
	return n, ""
}

func newMessageNode(t reflect.Type, path string) *node {
	return &node{typ: t, kind: messageKind, path: path, messageNode: messageNode{byNumber: map[protoreflect.FieldNumber]*field{}}}
}

// addField lets the decoder accept a field of the message n.
func (n *node) addField(p *protoField) *field {
	name := strconv.Itoa(int(p.number))
	f := &field{name: name, nameHash: xxhash.Sum64String(name), active: true, proto: p}
	n.byNumber[p.number] = f
	return f
}

// buildMessageField gives a field the nodes that it would have in a struct, and its item. m is a message of the node parent.
func (r *tree) buildMessageField(parent *node, f *field, m protoreflect.Message) {
	p, path, recursion := f.proto, "", ""
	if parent.path != "" {
		path = parent.path + "." + f.name
	}
	if p.hasMessages() {
		p.message, recursion = r.buildMessage(p.newMessageIn(m), p.valuePath(path))
		f.node = p.message
	} else {
		f.node, p.values = scalarNode(p.kind, p.valuePath(path)), r.messages.newEnumValues(p, path)
	}
	f.description = valueKinds[p.kind].name + recursion
	switch p.shape {
	case optionalShape:
		f.node, f.description = &node{kind: reflect.Pointer, optional: true, path: path, elem: f.node}, optionalMark+f.description
	case listShape:
		f.node, f.description = &node{kind: reflect.Slice, path: path, elem: f.node}, "[]"+f.description
	case mapShape:
		f.node = &node{kind: reflect.Map, path: path, key: scalarNode(p.keyKind, ""), elem: f.node}
		f.description = "map[" + valueKinds[p.keyKind].name + "]" + f.description
	}
	if p.oneof != "" {
		f.description += oneofMark + string(p.oneof)
	}
	if path != "" {
		r.items = append(r.items, path+" "+f.description)
	}
}

func scalarNode(kind protoreflect.Kind, path string) *node {
	t := valueKinds[kind].typ
	return &node{typ: t, kind: t.Kind(), bytes: isBytes(t), path: path}
}

// unknownMessageType stands in for the Go type of a message that the program lacks, in the limit on memory.
var unknownMessageType = reflect.TypeFor[[64]byte]()

// addDescribedField is the inverse of buildMessageField, for an active field of a command that the program drops. The
// decoder must refuse the same values there as in a program that still has the field.
func (m messageNodes) addDescribedField(n *node, name string, active activeItems) {
	number, _ := strconv.Atoi(name) // Only numbers are dropped, and only numbers lie below them.
	text, oneof, _ := strings.Cut(active[n.path][name], oneofMark)
	p := &protoField{number: protoreflect.FieldNumber(number), oneof: protoreflect.Name(oneof)}
	if container, element, found := strings.Cut(text, "]"); found && container == "[" {
		p.shape, text = listShape, element
	} else if key, isMap := strings.CutPrefix(container, "map["); isMap {
		p.shape, p.keyKind, text = mapShape, kindNamed(key), element
	}
	text, ancestor, isRecursive := strings.Cut(strings.TrimPrefix(text, optionalMark), recursionMark)
	p.kind = kindNamed(text)
	n.addField(p)
	if isRecursive {
		p.message = m.byPath[ancestor]
	} else if p.hasMessages() {
		p.message = newMessageNode(unknownMessageType, p.valuePath(n.path+"."+name))
		m.byPath[p.message.path] = p.message
		for inner := range active[p.message.path] {
			m.addDescribedField(p.message, inner, active)
		}
	}
}

// droppedNumbers declares fields that a message no longer has, or values that an enum no longer has.
type droppedNumbers struct {
	owner   reflect.Type // see generatedType
	numbers []int
}

// DeclareDropped lets the program run under a schema that still has the given numbers of a message or an enum, at any path.
func (c *Codec) DeclareDropped(owner any, numbers []int) error {
	t, err := generatedType(owner)
	if err != nil {
		return err
	}
	lowest, highest := 1, numberMax
	if t.Kind() != reflect.Struct {
		lowest, highest = math.MinInt32, math.MaxInt32
	}
	if len(numbers) == 0 || slices.Min(numbers) < lowest || slices.Max(numbers) > highest {
		return errors.New("pass the numbers of the removed fields or values, as the .proto file had them")
	}
	c.dropped = append(c.dropped, droppedNumbers{t, slices.Clone(numbers)})
	return nil
}

func (c *Codec) checkDropped() error {
	for _, d := range c.dropped {
		for _, number := range d.numbers {
			var holder protoreflect.Descriptor
			kind := "field"
			switch owner := descriptorOf(d.owner).(type) {
			case protoreflect.MessageDescriptor:
				holder = owner.Fields().ByNumber(protoreflect.FieldNumber(number))
			case protoreflect.EnumDescriptor:
				holder, kind = owner.Values().ByNumber(protoreflect.EnumNumber(number)), "value"
			}
			if holder != nil {
				return fmt.Errorf("the number %d of %s is declared as dropped, but the %s %s has it; "+
					"remove that %[3]s, or give it a new number", number, d.owner, kind, holder.Name())
			}
		}
	}
	return nil
}

// droppedIn returns the numbers that a message or an enum drops. For a message, they are the names of its fields in the schema.
func (m messageNodes) droppedIn(owner protoreflect.FullName) (names []string) {
	for _, d := range m.dropped {
		if descriptorOf(d.owner).FullName() == owner {
			for _, number := range d.numbers {
				names = append(names, strconv.Itoa(number))
			}
		}
	}
	return names
}

func (n *node) missingNumberError(subject, number string) error {
	return fmt.Errorf("%s the field %s.%s, which %s lacks; this is probably an older program: start the newer one, which has the field. "+
		"If you removed the field, call Dropped(new(%[4]s), %[3]s) on the model, because `reserved` drops nothing. "+
		"\"Change a message\" in docs/go/tables.md covers other edits", subject, n.place(), number, n.typ)
}
