package typed

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// A name item gives the number of a message's field, or of an enum's value, by its name: "name:state.Users[].email 2". This
// file lists those items, and compares a program with the active ones (design/tables.md#names).

// itemOverhead is the most that a record of rules adds to one item, and rulesOverhead what it has beside them.
const (
	itemOverhead  = 6
	rulesOverhead = 256
)

// enumValues is what a field needs only if its values are enums.
type enumValues struct {
	descriptor protoreflect.EnumDescriptor
	path       string   // of the field
	dropped    []string // the numbers that the program declares as dropped
	lacked     []string // in a command: the other active numbers that the program lacks
}

// newEnumValues returns nil unless the field has enums, and is in the schema.
func (m messageNodes) newEnumValues(p *protoField, path string) *enumValues {
	if p.kind != protoreflect.EnumKind || path == "" {
		return nil
	}
	enum := p.descriptor.Enum()
	if p.shape == mapShape {
		enum = p.descriptor.MapValue().Enum()
	}
	return &enumValues{descriptor: enum, path: path, dropped: m.droppedIn(enum.FullName())}
}

// numbers returns the number of each value by its name.
func (e *enumValues) numbers() map[string]string {
	numbers, values := map[string]string{}, e.descriptor.Values()
	for i := range values.Len() {
		numbers[string(values.Get(i).Name())] = strconv.Itoa(int(values.Get(i).Number()))
	}
	return numbers
}

// fieldNumbers returns the number of each field of the message n by its name.
func (n *node) fieldNumbers() map[string]string {
	numbers := map[string]string{}
	for _, f := range n.listed {
		numbers[string(f.proto.descriptor.Name())] = f.name
	}
	return numbers
}

// nameItems returns the name items of all messages in the tree.
func (r *tree) nameItems() (items []string) {
	add := func(path string, numbers map[string]string) {
		for name, number := range numbers {
			items = append(items, wire.NameItemPrefix+path+"."+name+" "+number)
		}
	}
	for _, n := range r.listedMessages {
		add(n.path, n.fieldNumbers())
		for _, f := range n.listed {
			if values := f.proto.values; values != nil {
				add(values.path, values.numbers())
			}
		}
	}
	return items
}

// withNames adds the name items to the program's other items, unless the schema would then be too large to become active.
func (c *Codec) withNames(t *trees, items []string) []string {
	all := slices.Concat(items, t.state.nameItems())
	for i, call := range t.calls {
		if c.calls[i].kind == commandRoot {
			all = slices.Concat(all, call.argument.nameItems(), call.result.nameItems())
		}
	}
	size := rulesOverhead
	for _, item := range all {
		size += len(item) + itemOverhead
	}
	if t.omitsNames = size > statemachine.SchemaBytesMax && len(all) > len(items); t.omitsNames {
		return items
	}
	return all
}

// namesAdvice reports that withNames has left the names out.
func (t *trees) namesAdvice() []string {
	if !t.omitsNames {
		return nil
	}
	return []string{"the names in this program's messages do not fit into a schema, so nothing checks enum values, field masks " +
		"or renumbered fields in a release; use smaller messages"}
}

// activateNames fails if the program would misread a number of the message n, or of its enums.
func (r *tree) activateNames(n *node, active activeItems) error {
	if err := r.checkNumbers(n.path, n.descriptor, n.fieldNumbers(), active); err != nil {
		return err
	}
	for _, f := range n.listed {
		values := f.proto.values
		if values == nil || f.description != active[n.path][f.name] {
			continue
		}
		ours := values.numbers()
		if err := r.checkNumbers(values.path, values.descriptor, ours, active); err != nil {
			return err
		}
		known := slices.Concat(slices.Collect(maps.Values(ours)), values.dropped)
		theirs := slices.Sorted(maps.Values(active[wire.NameItemPrefix+values.path]))
		values.lacked = slices.DeleteFunc(theirs, func(number string) bool { return slices.Contains(known, number) })
		if len(values.lacked) == 0 {
			values.lacked = nil
		} else if r.role == stateRoot {
			return values.missingError("the group's state may have", values.lacked[0])
		}
	}
	return nil
}

// checkNumbers fails if an active name of a message or an enum has another number in the program.
func (r *tree) checkNumbers(path string, of protoreflect.Descriptor, ours map[string]string, active activeItems) error {
	theirs := active[wire.NameItemPrefix+path]
	for _, name := range slices.Sorted(maps.Keys(theirs)) {
		number, isKnown := ours[name]
		if !isKnown || number == theirs[name] {
			continue
		}
		isDropped := slices.Contains(r.messages.droppedIn(of.FullName()), theirs[name])
		isReused := slices.ContainsFunc(r.reusedNames, func(u reusedName) bool {
			return u.name == name && descriptorOf(u.owner).FullName() == of.FullName()
		})
		if !isDropped && !isReused {
			return fmt.Errorf("%s in %s has the number %s in the group (at %s), but %s in this program, which would misread the data; "+
				"restore the number, and give anything new an unused one. Only if the old number keeps its meaning under a new name, "+
				"call Model.ReusesName", name, of.FullName(), theirs[name], path, number)
		}
	}
	return nil
}

func (e *enumValues) missingError(subject, number string) error {
	return fmt.Errorf("%s the value %s at %s, which the enum %s lacks; this is probably an older program: start the newer one, which has "+
		"the value. If you removed the value, declare its number with Model.Dropped. "+
		"\"Change a message\" in docs/go/tables.md covers other edits",
		subject, number, e.path, e.descriptor.FullName())
}

// A reusedName declares that a name has deliberately passed to another field or value.
type reusedName struct {
	owner reflect.Type // see generatedType
	name  string
}

// DeclareReusedName lets the program run under a schema that has the name at another number.
func (c *Codec) DeclareReusedName(owner any, name string) error {
	t, err := generatedType(owner)
	if err == nil {
		c.reusedNames = append(c.reusedNames, reusedName{t, name})
	}
	return err
}

// generatedType returns the struct of a message, or the type of an enum. Its descriptor may not exist yet at a declaration.
func generatedType(value any) (reflect.Type, error) {
	t := reflect.TypeOf(value)
	if _, isEnum := value.(protoreflect.Enum); isEnum && t.Kind() == reflect.Int32 {
		return t, nil
	}
	if t == nil || t.Kind() != reflect.Pointer || !isGenerated(t.Elem()) {
		return nil, fmt.Errorf("got a %T; pass a pointer to a message that protoc-gen-go has generated, or a value of such an enum", value)
	}
	return t.Elem(), nil
}

// descriptorOf returns the descriptor of a result of generatedType.
func descriptorOf(t reflect.Type) protoreflect.Descriptor {
	if t.Kind() == reflect.Struct {
		return emptyMessage(t).Descriptor()
	}
	return reflect.Zero(t).Interface().(protoreflect.Enum).Descriptor()
}
