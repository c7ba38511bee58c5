package statetext

import (
	"bytes"
	"errors"
	"strings"
)

// These describe the commands of a Model (design/upgrades.md#schemas).
const (
	goNamedCode   = 0xc1
	goCommandRoot = "command"
)

// Calls turns the commands of a model or a class into their names and their arguments.
type Calls struct {
	descriptions map[string]string // by path
	names        map[string]string
}

// NewCalls takes a group's schema. Without one, it shows a protobuf message as bytes, and no unnamed command of a Model.
func NewCalls(schema []string) *Calls {
	c := &Calls{descriptions: map[string]string{}, names: namesIn(schema)}
	for _, item := range schema {
		// Python has items such as "command add/1 object".
		if path, description, _ := strings.Cut(item, " "); path != goCommandRoot || !strings.Contains(description, "/") {
			c.descriptions[path], _, _ = strings.Cut(description, " oneof=")
		}
	}
	return c
}

// Read returns a call's name, which is empty for the command of NewModel, and its arguments as JSON. ok is false for any
// other bytes.
func (c *Calls) Read(command []byte) (name, arguments string, ok bool) {
	for _, read := range []func(*rowWriter) (string, error){c.readGoCall, readPythonCall} {
		w := newRowWriter()
		w.style = jsonStyle
		w.encoded.Reset(command)
		if name, err := read(w); err == nil && w.finish() == nil {
			return name, string(w.line), true
		}
	}
	return "", "", false
}

var errNoCall = errors.New("it is not a call")

func (c *Calls) readGoCall(w *rowWriter) (name string, err error) {
	code, err := w.library.PeekCode()
	if err != nil {
		return "", err
	}
	if code != goNamedCode {
		if c.descriptions[goCommandRoot] == "" {
			return "", errNoCall
		}
		return "", c.addValue(w, goCommandRoot)
	}
	if _, err := w.encoded.ReadByte(); err != nil {
		return "", err
	}
	if name, err = w.text(); err != nil || name == "" {
		return "", errNoCall
	}
	return name, c.addValue(w, goCommandRoot+":"+name)
}

// readPythonCall reads {"Method": NAME, "Args": {...}}.
func readPythonCall(w *rowWriter) (name string, err error) {
	w.isPython = true
	err = w.each(mapToken, func() error {
		key, err := w.text()
		switch {
		case err != nil:
		case key == "Method":
			name, err = w.text()
		case key == "Args" && len(w.line) == 0:
			err = w.untyped()
		default:
			err = errNoCall
		}
		return err
	})
	if err == nil && (name == "" || !bytes.HasPrefix(w.line, []byte("{"))) {
		err = errNoCall
	}
	return name, err
}

// describe returns the description of the values at a path. For a recursive type, it returns the path of the outer value.
func (c *Calls) describe(path string) (outer, description string) {
	description = c.descriptionAt(path)
	if outer, isRecursive := cutRecursion(description); isRecursive {
		return outer, c.descriptionAt(outer)
	}
	return path, description
}

// descriptionAt also describes elements, which have no item of their own.
func (c *Calls) descriptionAt(path string) string {
	container, isElement := strings.CutSuffix(path, "[]")
	if !isElement {
		return strings.TrimLeft(c.descriptions[path], "*")
	}
	_, element, _ := cutBrackets(strings.TrimPrefix(c.descriptionAt(container), "map"), "")
	return element
}

// addValue follows the schema only to find the messages in an argument.
func (c *Calls) addValue(w *rowWriter, path string) error {
	path, description := c.describe(path)
	first, err := w.next()
	element := func() error { return c.addValue(w, path+"[]") }
	switch {
	case err != nil:
		return err
	case first.kind == bytesToken && description == "message":
		return c.addMessage(w, path, first.data)
	case first.kind == bytesToken && description == goTextMethod:
		w.add(w.style.text(first.data))
		return nil
	case first.kind == mapToken && description == "struct":
		return w.list("{", "}", first.length, func(int) error {
			name, err := w.text()
			if err != nil {
				return err
			}
			w.add(w.style.label(name))
			return c.addValue(w, path+"."+name)
		})
	case first.kind == mapToken && description != "":
		return w.mapEntries(first.length, element)
	case first.kind == arrayToken && description != "":
		return w.list("[", "]", first.length, func(int) error { return element() })
	}
	return w.untypedFrom(first)
}
