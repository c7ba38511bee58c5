package oarlock

import (
	"fmt"
	"hash/fnv"
	"math"
	"reflect"
)

// typeChecker rejects types that MessagePack would silently encode only in part.
type typeChecker struct {
	allowsPointers bool // Whether nested pointers are allowed. They are in commands, but not in the state.
	seen           map[reflect.Type]bool
}

// checkTypes returns an error if NewModel cannot accept the types.
func checkTypes(state, command, result reflect.Type) error {
	inner := state
	if state.Kind() == reflect.Pointer {
		inner = state.Elem()
	}
	if err := (typeChecker{seen: map[reflect.Type]bool{}}).check(inner, inner.String()); err != nil {
		return err
	}
	for _, t := range []reflect.Type{command, result} {
		if err := (typeChecker{allowsPointers: true, seen: map[reflect.Type]bool{}}).check(t, t.String()); err != nil {
			return err
		}
	}
	return nil
}

func (s typeChecker) check(t reflect.Type, path string) error {
	if s.seen[t] {
		return nil
	}
	s.seen[t] = true
	switch t.Kind() {
	case reflect.Interface, reflect.Func, reflect.Chan, reflect.UnsafePointer, reflect.Complex64, reflect.Complex128, reflect.Uintptr:
		return fmt.Errorf("%s is a %s, which a snapshot cannot store; use a concrete type", path, t.Kind())
	case reflect.Pointer:
		if !s.allowsPointers {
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

// hashOf returns a hash of a value whose type has passed checkTypes. The order of map entries does not affect the hash,
// and nil maps and slices hash like empty ones.
func hashOf(v reflect.Value) uint64 {
	switch v.Kind() {
	case reflect.Pointer:
		if v.IsNil() {
			return 1
		}
		return combineHashes(2, hashOf(v.Elem()))
	case reflect.Bool:
		if v.Bool() {
			return 3
		}
		return 4
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		return combineHashes(5, uint64(v.Int()))
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return combineHashes(6, v.Uint())
	case reflect.Float32, reflect.Float64:
		return combineHashes(7, math.Float64bits(v.Float()))
	case reflect.String:
		h := fnv.New64a()
		h.Write([]byte(v.String())) //nolint:errcheck // documented never to fail
		return combineHashes(8, h.Sum64())
	case reflect.Slice, reflect.Array:
		h := uint64(9)
		for i := range v.Len() {
			h = combineHashes(h, hashOf(v.Index(i)))
		}
		return h
	case reflect.Map:
		sum := uint64(10)
		for entries := v.MapRange(); entries.Next(); {
			sum += combineHashes(hashOf(entries.Key()), hashOf(entries.Value()))
		}
		return combineHashes(11, sum)
	case reflect.Struct:
		h := uint64(12)
		for i := range v.NumField() {
			h = combineHashes(h, hashOf(v.Field(i)))
		}
		return h
	}
	return 0 // checkTypes has rejected all other kinds.
}

// combineHashes combines two hashes with SplitMix64. The result depends on their order.
func combineHashes(a, b uint64) uint64 {
	z := a*0x9e3779b97f4a7c15 + b + 0x9e3779b97f4a7c15
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}
