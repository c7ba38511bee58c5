package series

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"strconv"

	"google.golang.org/protobuf/types/descriptorpb"
)

// A Style says where the programs of a series have their fields.
type Style int

// With the last two styles, the state is a table. Each row points to a struct or a message Inner, which has all fields.
const (
	InState        Style = iota
	BehindPointers       // the fields are pointers too
	InMessages           // a field's stored name is its number, and commands and results have the type of a row
)

// Optional returns the kind of a pointer to two pointers, of which only one is set. The outer one is nil for 0.
func Optional[T any](k Kind[T]) Kind[*[2]*T] {
	put := func(n int) *[2]*T {
		if n == 0 {
			return nil
		}
		var slots [2]*T
		slots[n%2] = new(k.Put(n))
		return &slots
	}
	get := func(slots *[2]*T) int {
		switch {
		case slots == nil:
			return 0
		case slots[0] != nil:
			return k.Get(*slots[0])
		}
		return k.Get(*slots[1])
	}
	return Kind[*[2]*T]{put, get}
}

// The kinds of a message's fields.
var (
	ProtoInt  = Kind[int64]{func(n int) int64 { return int64(n) }, func(n int64) int { return int(n) }}
	ProtoText = Text
	ProtoMap  = Kind[map[bool]int64]{
		func(n int) map[bool]int64 { return map[bool]int64{true: int64(n)} },
		func(m map[bool]int64) int { return int(m[true]) },
	}
	ProtoTime = Kind[*int32]{func(n int) *int32 { return new(int32(-n)) }, func(n *int32) int { return -int(*cmp.Or(n, new(int32))) }}
	ProtoPort = Kind[[]uint32]{func(n int) []uint32 { return []uint32{uint32(n), 0} }, func(l []uint32) int { return int(append(l, 0)[0]) }}
)

// kindOf returns the expression for a field's Kind.
func (p *program) kindOf(f *field) string {
	return fmt.Sprintf([...]string{InState: "%s", BehindPointers: "Optional(%s)", InMessages: "Proto%s"}[p.style], f.kind)
}

func (p *program) typeOf(f *field) string {
	if p.style == BehindPointers {
		return "*[2]*" + typeOf[f.kind]
	}
	return typeOf[f.kind]
}

// getRow returns statements that set r to the row i.
func (p *program) getRow() string {
	if p.style == InState {
		return "r := s.Rows[i]"
	}
	return "r, found := s.Rows.Get(i)\nif !found {\nr = &row{Inner: new(inner)}\n}"
}

func (p *program) putRow() string {
	if p.style == InState {
		return "s.Rows[i] = r"
	}
	return "s.Rows.Put(i, r)"
}

// declareTable is declareState for the other styles.
func (s *source) declareTable() {
	if s.style == InMessages {
		s.line("type row = Row%s\ntype inner = Inner%[1]s", s.suffix)
	} else {
		s.line("type inner struct {")
		s.declareFields(true)
		s.line("}\ntype row struct{ Inner *inner }")
	}
	s.line("type state struct{ Rows oarlock.Table[int, *row] }\nempty := new(state)")
}

func (s *source) declareDroppedNumbers() {
	for _, f := range s.dropped {
		if s.style == InMessages {
			s.line("m.Dropped(new(inner), %s)", f.stored)
		}
	}
}

// MessageCallerOf is CallerOf for a generated message.
func MessageCallerOf[M any](propose func(context.Context, proposer, *M) (*M, error)) Caller {
	return func(ctx context.Context, to proposer, row, number int) (int, error) {
		command := new(M)
		reflect.ValueOf(command).Elem().FieldByName("Row").SetInt(int64(row))
		reflect.ValueOf(command).Elem().FieldByName("Number").SetInt(int64(number))
		result, err := propose(ctx, to, command)
		if err != nil {
			return 0, err
		}
		return int(reflect.ValueOf(result).Elem().FieldByName("Number").Int()), nil
	}
}

func messageSuffix(series uint64, release int) string { return fmt.Sprintf("S%dR%d", series, release) }

// Messages returns the messages that Source needs for the style InMessages. Each release has its own names for them.
func Messages(seed uint64, count int) *descriptorpb.FileDescriptorProto {
	file := &descriptorpb.FileDescriptorProto{
		Name: new("series.proto"), Syntax: new("proto3"), Options: &descriptorpb.FileOptions{GoPackage: new("./series")},
	}
	for i := range uint64(count) {
		for release, p := range newSeries(seed+i, InMessages) {
			suffix := messageSuffix(i, release)
			row := &descriptorpb.DescriptorProto{Name: new("Row" + suffix)}
			addField(row, "Row", 1, descriptorpb.FieldDescriptorProto_TYPE_INT64)
			addField(row, "Number", 2, descriptorpb.FieldDescriptorProto_TYPE_INT64)
			addField(row, "Inner", 3, descriptorpb.FieldDescriptorProto_TYPE_MESSAGE).TypeName = new(".Inner" + suffix)
			file.MessageType = append(file.MessageType, row, p.innerMessage("Inner"+suffix))
		}
	}
	return file
}

func addField(m *descriptorpb.DescriptorProto, name string, number int, kind descriptorpb.FieldDescriptorProto_Type) *descriptorpb.FieldDescriptorProto {
	f := &descriptorpb.FieldDescriptorProto{
		Name: &name, Number: new(int32(number)), Type: &kind, Label: descriptorpb.FieldDescriptorProto_LABEL_OPTIONAL.Enum(),
	}
	m.Field = append(m.Field, f)
	return f
}

func (p *program) innerMessage(name string) *descriptorpb.DescriptorProto {
	m, repeated := &descriptorpb.DescriptorProto{Name: &name}, descriptorpb.FieldDescriptorProto_LABEL_REPEATED.Enum()
	for _, f := range p.fields {
		number, _ := strconv.Atoi(f.stored) // newField has printed it.
		switch f.kind {
		case "Int":
			addField(m, f.name, number, descriptorpb.FieldDescriptorProto_TYPE_INT64)
		case "Text":
			addField(m, f.name, number, descriptorpb.FieldDescriptorProto_TYPE_STRING)
		case "Port":
			addField(m, f.name, number, descriptorpb.FieldDescriptorProto_TYPE_FIXED32).Label = repeated
		case "Time":
			optional := addField(m, f.name, number, descriptorpb.FieldDescriptorProto_TYPE_SINT32)
			optional.Proto3Optional, optional.OneofIndex = new(true), new(int32(len(m.OneofDecl)))
			m.OneofDecl = append(m.OneofDecl, &descriptorpb.OneofDescriptorProto{Name: new("_" + f.name)})
		case "Map":
			entry := &descriptorpb.DescriptorProto{Name: new(f.name + "Entry"), Options: &descriptorpb.MessageOptions{MapEntry: new(true)}}
			addField(entry, "key", 1, descriptorpb.FieldDescriptorProto_TYPE_BOOL)
			addField(entry, "value", 2, descriptorpb.FieldDescriptorProto_TYPE_INT64)
			entries := addField(m, f.name, number, descriptorpb.FieldDescriptorProto_TYPE_MESSAGE)
			entries.Label, entries.TypeName = repeated, new("."+name+"."+entry.GetName())
			m.NestedType = append(m.NestedType, entry)
		}
	}
	return m
}
