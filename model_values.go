package oarlock

import (
	"fmt"
	"hash/fnv"
	"math"
	"reflect"
)

// storable refuses types of which MessagePack would lose a part without an error.
type storable struct {
	pointers bool // are allowed below the outermost one: in a command, not in a state
	seen     map[reflect.Type]bool
}

// checkTypes is what NewModel demands.
func checkTypes(state, command, result reflect.Type) error {
	inner := state
	if state.Kind() == reflect.Pointer {
		inner = state.Elem()
	}
	if err := (storable{seen: map[reflect.Type]bool{}}).check(inner, inner.String()); err != nil {
		return err
	}
	for _, t := range []reflect.Type{command, result} {
		if err := (storable{pointers: true, seen: map[reflect.Type]bool{}}).check(t, t.String()); err != nil {
			return err
		}
	}
	return nil
}

func (s storable) check(t reflect.Type, path string) error {
	if s.seen[t] {
		return nil
	}
	s.seen[t] = true
	switch t.Kind() {
	case reflect.Interface, reflect.Func, reflect.Chan, reflect.UnsafePointer, reflect.Complex64, reflect.Complex128, reflect.Uintptr:
		return fmt.Errorf("%s is a %s, which a snapshot cannot store; use a concrete type", path, t.Kind())
	case reflect.Pointer:
		if !s.pointers {
			return fmt.Errorf("%s is a pointer inside the state, and snapshots do not preserve shared pointers; store the value itself", path)
		}
		return s.check(t.Elem(), path)
	case reflect.Slice, reflect.Array:
		return s.check(t.Elem(), path)
	case reflect.Map:
		if err := s.check(t.Key(), path+"'s key"); err != nil {
			return err
		}
		return s.check(t.Elem(), path+"'s value")
	case reflect.Struct:
		for i := range t.NumField() {
			f := t.Field(i)
			if !f.IsExported() {
				return fmt.Errorf("%s.%s is not exported, so a snapshot would lose it; export it, or use a type with only exported fields", path, f.Name)
			}
			if tag := f.Tag.Get("msgpack"); tag != "" {
				return fmt.Errorf("%s.%s has a msgpack tag, which could leave it out of snapshots; remove the tag", path, f.Name)
			}
			if err := s.check(f.Type, path+"."+f.Name); err != nil {
				return err
			}
		}
	}
	return nil
}

// hashOf returns a hash of a value of a storable type. Equal states have equal hashes, whatever the order of their maps,
// and a nil map or slice is as an empty one.
func hashOf(v reflect.Value) uint64 {
	switch v.Kind() {
	case reflect.Pointer:
		if v.IsNil() {
			return 1
		}
		return mix(2, hashOf(v.Elem()))
	case reflect.Bool:
		if v.Bool() {
			return 3
		}
		return 4
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		return mix(5, uint64(v.Int()))
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return mix(6, v.Uint())
	case reflect.Float32, reflect.Float64:
		return mix(7, math.Float64bits(v.Float()))
	case reflect.String:
		h := fnv.New64a()
		h.Write([]byte(v.String())) //nolint:errcheck // documented never to fail
		return mix(8, h.Sum64())
	case reflect.Slice, reflect.Array:
		h := uint64(9)
		for i := range v.Len() {
			h = mix(h, hashOf(v.Index(i)))
		}
		return h
	case reflect.Map:
		sum := uint64(10)
		for entries := v.MapRange(); entries.Next(); {
			sum += mix(hashOf(entries.Key()), hashOf(entries.Value()))
		}
		return mix(11, sum)
	case reflect.Struct:
		h := uint64(12)
		for i := range v.NumField() {
			h = mix(h, hashOf(v.Field(i)))
		}
		return h
	}
	return 0 // checkTypes has refused the rest
}

// mix makes one number of two, in which their order counts (SplitMix64).
func mix(a, b uint64) uint64 {
	z := a*0x9e3779b97f4a7c15 + b + 0x9e3779b97f4a7c15
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}
