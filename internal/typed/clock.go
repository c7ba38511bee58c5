package typed

import (
	"fmt"
	"reflect"
)

// Clock is the underlying type of oarlock.Clock. Each replica sets its own, so the codec leaves it out.
type Clock struct{ clusterNanos int64 }

// Now implements oarlock.Clock.Now.
func (c Clock) Now() int64 { return c.clusterNanos }

var clockType = reflect.TypeFor[Clock]()

func isClock(t reflect.Type) bool { return t.Kind() == reflect.Struct && t.ConvertibleTo(clockType) }

// clockField returns the index of the state's Clock, or -1.
func clockField(root reflect.Type) (index int, err error) {
	index = -1
	if root.Kind() != reflect.Struct {
		return index, nil
	}
	for f := range root.Fields() {
		switch {
		case !isClock(f.Type):
		case methodsOf(root).any():
			return -1, fmt.Errorf("%s has a Clock and its own encoding methods, which could store that clock; remove the methods", root)
		case index >= 0:
			return -1, fmt.Errorf("%s has two fields of type Clock; remove %s", root, f.Name)
		default:
			index = f.Index[0]
		}
	}
	return index, nil
}

// SetTime sets the state's Clock, if it has one.
func (s *State) SetTime(nanos int64) {
	if s.codec.clock >= 0 {
		s.setClock(nanos)
	}
}

func (s *State) setClock(nanos int64) {
	if clock := (*Clock)(s.root.Field(s.codec.clock).Addr().UnsafePointer()); clock.clusterNanos != nanos {
		clock.clusterNanos, s.view = nanos, nil
	}
}
