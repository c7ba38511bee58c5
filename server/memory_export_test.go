package server

import (
	"reflect"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// MemoryOfGroup adds up the structs and slices that belong to one idle group. It also returns those of at least 1 KiB.
// It leaves out the small, empty buffers that a quiet replica may keep, because the order of goroutines decides their size.
func MemoryOfGroup(s *Server, id raft.GroupID) (bytes int, largest map[string]int) {
	w := memoryWalk{seen: make(map[uintptr]bool), largest: make(map[string]int)}
	shared := reflect.ValueOf(s.shared)
	field := shared.Elem().FieldByName
	for _, serverWide := range []reflect.Value{
		reflect.ValueOf(s), shared, field("TailBudget").Addr(), field("bounds").Addr(), field("waiters").Addr(), field("links"), field("Space"),
	} {
		w.seen[serverWide.Pointer()] = true
	}
	w.walk("", reflect.ValueOf(s.group(id)))
	return w.bytes, w.largest
}

type memoryWalk struct {
	seen    map[uintptr]bool
	bytes   int
	largest map[string]int
}

func (w *memoryWalk) add(path string, at uintptr, bytes int) bool {
	if at == 0 || w.seen[at] {
		return false
	}
	w.seen[at], w.bytes = true, w.bytes+bytes
	if bytes >= 1024 {
		w.largest[path] += bytes
	}
	return true
}

func (w *memoryWalk) walk(path string, v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		// The links of a group lead to all other groups.
		if of := v.Type().Elem(); w.add(path, v.Pointer(), int(of.Size())) && !strings.HasSuffix(of.PkgPath(), "/links") {
			w.walk(path, v.Elem())
		}
	case reflect.Slice:
		bytes := v.Cap() * int(v.Type().Elem().Size())
		isSmallSpare := v.Len() == 0 && bytes <= 256
		if !isSmallSpare && w.add(path, v.Pointer(), bytes) {
			w.walkElements(path, v)
		}
	case reflect.Array:
		w.walkElements(path, v)
	case reflect.Struct:
		for i := range v.NumField() {
			w.walk(path+"."+v.Type().Field(i).Name, v.Field(i))
		}
	default: // interfaces hold the parts of the server and of the application
	}
}

func (w *memoryWalk) walkElements(path string, v reflect.Value) {
	for i := range v.Len() {
		w.walk(path, v.Index(i))
	}
}
