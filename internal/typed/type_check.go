package typed

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
)

// A usage says where a model has a type.
type usage int

const (
	inState usage = iota // outside tables
	inRow
	inCall
)

// typeChecker rejects types that MessagePack would silently encode only in part.
type typeChecker struct {
	usage usage
	root  reflect.Type
	seen  map[checkedType]bool
	// asksLibrary makes registered encoders count as methods. The library remembers its answers, so a program must have had
	// the chance to register them.
	asksLibrary bool
	enclosure
}

// An enclosure has what encloses a type in a row or a call, as far as that restricts pointers and messages.
type enclosure struct {
	inKey   bool
	encoded reflect.Type // the nearest type with encoding methods, or nil
}

type checkedType struct {
	typ reflect.Type
	enclosure
}

func newTypeChecker(root reflect.Type, u usage) typeChecker {
	return typeChecker{usage: u, root: root, seen: map[checkedType]bool{}, asksLibrary: u == inRow}
}

func checkType(t reflect.Type, u usage) error { return newTypeChecker(t, u).check(t, t.String()) }

// checkAgain finds what depends on the program's initialization: on registered encoders, and on the descriptors of messages.
func (c *Codec) checkAgain() (err error) {
	for _, f := range c.whole().state.root.tables {
		err = cmp.Or(err, checkTable(f.typ, c.empty.Type().String()+"."+f.name))
	}
	for _, call := range c.calls {
		for _, t := range []reflect.Type{call.argument, call.result} {
			s := newTypeChecker(t, inCall)
			s.asksLibrary = true
			err = cmp.Or(err, s.check(t, t.String()))
		}
	}
	return cmp.Or(err, c.checkDropped())
}

// hasSeen reports whether any of the checked types matches.
func (s typeChecker) hasSeen(matches func(reflect.Type) bool) bool {
	for c := range s.seen {
		if matches(c.typ) {
			return true
		}
	}
	return false
}

func (s typeChecker) check(t reflect.Type, path string) error {
	switch {
	case t == bigFloatType:
		return fmt.Errorf("%s is a big.Float, whose encoding loses its precision; use a big.Rat or a big.Int", path)
	case s.seen[checkedType{t, s.enclosure}] || t == timeType || isOpaque(t):
		return nil
	case wrapsTime(t) && s.usage != inState && s.enclosure == enclosure{}:
		return nil
	case isGenerated(t):
		return s.misplacedMessageError(t, path)
	case isOwnField(t) || isTable(t):
		return fmt.Errorf("%s has the type %s, which works only as a field of the state's outermost struct; move it there", path, t)
	case t.Kind() == reflect.Interface:
		return fmt.Errorf("%s is a %s, which a snapshot cannot store; use a concrete type, or json.RawMessage for data of any shape", path, t.Kind())
	case !isStorable(t.Kind()):
		return fmt.Errorf("%s is a %s, which a snapshot cannot store; use a concrete type", path, t.Kind())
	}
	s.seen[checkedType{t, s.enclosure}] = true
	if t.Kind() == reflect.Pointer {
		return s.checkPointer(t, path)
	}
	if s.usage != inState && (methodSetOf(t).any() || s.asksLibrary && isRegistered(t)) {
		s.encoded = t
	}
	switch t.Kind() {
	case reflect.Slice, reflect.Array:
		return s.check(t.Elem(), path)
	case reflect.Map:
		return s.checkMap(t, path)
	case reflect.Struct:
		return s.checkFields(t, path)
	}
	return nil
}

// isOwnField reports whether t is one of oarlock's types for a field of the state, other than a table.
func isOwnField(t reflect.Type) bool {
	return t == topicsType || isClock(t) || isTimers(t) || isFill(t)
}

func (s typeChecker) checkPointer(t reflect.Type, path string) error {
	switch isToMessage := isMessage(t.Elem()); {
	case s.usage == inState:
		return fmt.Errorf("%s is a pointer inside the state, and snapshots do not preserve shared pointers; "+
			"store the value itself, and in a map assign it again after each change, or use a Table, whose rows may have pointers", path)
	case s.usage == inCall && !isToMessage:
	case s.inKey:
		return fmt.Errorf("%s is a pointer in a key, so no lookup would find its copy; use a value, such as a string, as the key", path)
	case s.encoded != nil:
		return fmt.Errorf("%s is a pointer inside %s, which has encoding methods, so state checks would not see its data; "+
			"remove the methods, or declare a type with the same fields and no methods", path, s.encoded)
	case isToMessage:
		return nil
	case hasOnlyPointers(t):
		return fmt.Errorf("%s has the type %s, which leads only to pointers; point to a struct that has the next pointer as a field", path, t)
	case isGenerated(t.Elem()):
		return s.misplacedMessageError(t.Elem(), path)
	}
	return s.check(t.Elem(), path)
}

func (s typeChecker) misplacedMessageError(t reflect.Type, path string) error {
	switch {
	case methodSetOf(t).any():
		return fmt.Errorf("%s is the protobuf message %s, whose encoding methods would hide its fields from the schema; "+
			"generate it without methods such as MarshalBinary and MarshalText", path, t)
	case s.usage == inState:
		return fmt.Errorf("%s is a protobuf message, which the state can hold only in a table; use a Table with rows of the type *%s", path, t)
	}
	return fmt.Errorf("%s is a protobuf message, which must not be copied; use the type *%s", path, t)
}

func (s typeChecker) checkMap(t reflect.Type, path string) error {
	key := s
	key.inKey = s.usage != inState
	if err := key.check(t.Key(), path+"'s key"); err != nil {
		return err
	}
	if err := s.check(t.Elem(), path+"'s value"); err != nil || s.usage == inCall {
		return err
	}
	return checkStateMap(t, path)
}

func (s typeChecker) checkFields(t reflect.Type, path string) error {
	owners, isState := map[string]string{}, t == s.root && s.usage == inState
	for f := range t.Fields() {
		if names := droppedNames(f); names != nil && !slices.ContainsFunc(names, isNoName) || isEntryLevel(t, f) {
			continue
		}
		name, target := storedName(f), withoutPointer(f.Type)
		switch tag := f.Tag.Get(tagKey); {
		case tag != "" && (!f.IsExported() || tag != "was="+name || isNoName(name)):
			return fmt.Errorf("%s.%s has the tag %s:%q; use `oarlock:\"was=OldName\"` on a renamed field, "+
				"and _ struct{} `oarlock:\"dropped=A,B\"` for removed fields", path, f.Name, tagKey, tag)
		case !f.IsExported():
			return fmt.Errorf("%s.%s is not exported, so a snapshot would lose it; export it, or give %s its own MarshalBinary "+
				"and UnmarshalBinary; if you cannot change that type, keep its data in a type of your own", path, f.Name, t)
		case f.Tag.Get("msgpack") != "":
			return fmt.Errorf("%s.%s has a msgpack tag, which could leave it out of snapshots; remove the tag", path, f.Name)
		case f.Anonymous && (target == timeType || wrapsTime(target) || isOpaque(target)):
			return fmt.Errorf("%s embeds %s, whose methods would encode the struct without its other fields; give the field a name", path, target)
		case f.Anonymous && (isGenerated(target) || s.usage == inRow && target != f.Type):
			return fmt.Errorf("%s embeds %s, whose fields cannot be stored as its own; give the field a name", path, f.Type)
		case f.Type == topicsType && topicsField(t) != f.Index[0]:
			return fmt.Errorf("%s has two fields of type Topics; remove %s", path, f.Name)
		case owners[name] != "":
			return fmt.Errorf("%s.%s and %s.%s are both stored as %s; give the newer field another name", path, owners[name], path, f.Name, name)
		}
		owners[name] = f.Name
		if isState && isOwnField(f.Type) {
			continue
		}
		check := s.check
		if isState && isTable(f.Type) {
			check = checkTable
		}
		if err := check(f.Type, path+"."+f.Name); err != nil {
			return err
		}
	}
	return nil
}
