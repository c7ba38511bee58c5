package monitor

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"time"
	"unicode"
)

// JSON encodes a status value as JSON. Keys are in snake_case, errors and named constants are strings, multi-byte ids
// are hexadecimal, durations are in nanoseconds, and times are in RFC 3339 format. Every exported field is included, so
// new fields appear automatically.
func JSON(status any) ([]byte, error) { return json.Marshal(toJSONValue(reflect.ValueOf(status))) }

func toJSONValue(v reflect.Value) any {
	if !v.IsValid() {
		return nil
	}
	if v.Kind() == reflect.Interface || v.Kind() == reflect.Pointer {
		if v.IsNil() {
			return nil
		}
		if err, ok := v.Interface().(error); ok {
			return err.Error()
		}
		return toJSONValue(v.Elem())
	}
	// Roles, states and UUIDs are encoded by their String method. Terms, indexes and server ids stay numbers.
	if text, ok := v.Interface().(fmt.Stringer); ok && (v.Kind() == reflect.Uint8 || v.Kind() == reflect.Array) {
		return text.String()
	}
	switch v.Kind() {
	case reflect.Struct:
		if at, ok := v.Interface().(time.Time); ok {
			return at
		}
		m := make(map[string]any, v.NumField())
		addFields(v, m)
		return m
	case reflect.Slice, reflect.Array:
		return toJSONList(v)
	case reflect.Map:
		m := make(map[string]any, v.Len())
		for _, k := range v.MapKeys() {
			m[strings.ReplaceAll(fmt.Sprint(k.Interface()), " ", "_")] = toJSONValue(v.MapIndex(k))
		}
		return m
	default:
		return v.Interface()
	}
}

func addFields(v reflect.Value, m map[string]any) {
	for i := range v.NumField() {
		f := v.Type().Field(i)
		switch {
		case f.Anonymous && f.Type.Kind() == reflect.Struct:
			addFields(v.Field(i), m)
		case f.IsExported():
			m[snakeName(f.Name)] = toJSONValue(v.Field(i))
		}
	}
}

func toJSONList(v reflect.Value) any {
	if v.Type().Elem().Kind() == reflect.Uint8 {
		b := make([]byte, v.Len())
		reflect.Copy(reflect.ValueOf(b), v)
		return hex.EncodeToString(b)
	}
	all := make([]any, v.Len())
	for i := range all {
		all[i] = toJSONValue(v.Index(i))
	}
	return all
}

// snakeName turns QueuedBytesMax into queued_bytes_max, and ID into id.
func snakeName(name string) string {
	var b strings.Builder
	runes := []rune(name)
	for i, r := range runes {
		lowerBefore := i > 0 && !unicode.IsUpper(runes[i-1])
		lowerAfter := i > 0 && i+1 < len(runes) && !unicode.IsUpper(runes[i+1])
		if unicode.IsUpper(r) && (lowerBefore || lowerAfter) {
			b.WriteByte('_')
		}
		b.WriteRune(unicode.ToLower(r))
	}
	return b.String()
}
