package raft

import (
	"crypto/sha256"
	"encoding/binary"
	"reflect"
)

// fingerprint hashes everything that v reaches, including unexported fields. A nil slice equals an empty one.
func fingerprint(v any) [16]byte {
	sum := sha256.Sum256(appendValue(make([]byte, 0, 2048), reflect.ValueOf(v)))
	return [16]byte(sum[:])
}

func appendValue(b []byte, v reflect.Value) []byte {
	switch kind := v.Kind(); {
	case v.CanInt():
		return binary.AppendVarint(b, v.Int())
	case v.CanUint():
		return binary.AppendUvarint(b, v.Uint())
	case kind == reflect.String:
		return append(binary.AppendVarint(b, int64(v.Len())), v.String()...)
	case v.IsZero():
		return append(b, 0)
	case kind == reflect.Bool:
		return append(b, 1)
	case kind == reflect.Pointer, kind == reflect.Interface:
		return appendValue(append(b, 1), v.Elem())
	case kind == reflect.Slice, kind == reflect.Array:
		b = binary.AppendVarint(b, int64(v.Len()))
		for k := range v.Len() {
			b = appendValue(b, v.Index(k))
		}
		return b
	case kind == reflect.Struct:
		b = append(b, 1)
		for k := range v.NumField() {
			b = appendValue(b, v.Field(k))
		}
		return b
	}
	panic("a Node must hold plain data, but has a " + v.Type().String())
}
