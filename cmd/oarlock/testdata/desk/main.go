// Command desk takes orders, at once or by a timer. It compiles against 0.9.0 and every later version. Tests make its later
// releases by edits.
//
// Usage: desk node CONFIG ID
package main

import (
	"fmt"

	"github.com/oarlock/oarlock"
)

type desk struct {
	Orders oarlock.Table[string, bool]
	Timers oarlock.Timers
	// A later release adds its fields here.
}

func (d *desk) take(name string) {
	// A faulty release writes its table here.
	d.Orders.Put(name, true)
}

func main() {
	model := oarlock.NewModel(&desk{}, func(d *desk, e oarlock.Entry, c struct{ Op string }) (int, error) {
		switch c.Op {
		case "nothing":
		case "later":
			d.Timers.Set(e, fmt.Sprint(e.Index), 0)
		default:
			d.take(c.Op)
		}
		return 0, nil
	}).OnTimer("Timers", func(d *desk, _ oarlock.Entry, key string) { d.take(key) })
	model.Query = func(d *desk, _ []byte) ([]byte, error) { return fmt.Append(nil, d.Orders.Len()), nil }
	// A later release declares its commands here.
	serve(model.New())
}
