package statetext

import (
	"fmt"
	"io"
	"strconv"
	"strings"
)

// writeValues writes a line for each value in the rest of d, which is a state without tables, or the other fields of a state.
func writeValues(to io.Writer, d *decoder) error {
	err := walk(d, 0, []byte(root), func(path []byte, value string) error {
		_, err := fmt.Fprintf(to, "%s = %s\n", path, value)
		return err
	})
	if err != nil {
		return err
	}
	return d.finish()
}

// walk reads one value, and calls visit for each leaf in it: a scalar, an empty array or an empty map.
func walk(d *decoder, depth int, path []byte, visit func(path []byte, value string) error) error {
	t, err := d.next()
	if err == nil && t.kind == tagToken {
		path = append(path, "[tagged]"...)
		t, err = d.expect(arrayToken)
	}
	switch {
	case err != nil:
		return err
	case depth > depthMax:
		return errTooDeep
	case t.length == 0:
		return visit(path, leafText(t))
	}
	for i := 0; i < t.length && err == nil; i++ {
		key := []string{strconv.Itoa(i)}
		if t.kind == mapToken {
			key = nil
			err = walk(d, depth+1, nil, func(_ []byte, part string) error {
				key = append(key, part)
				return nil
			})
		}
		if err == nil {
			err = walk(d, depth+1, fmt.Appendf(path, "[%s]", strings.Join(key, ", ")), visit)
		}
	}
	return err
}

// leafText returns the text of a value outside rows. Scripts may read it, so it must not change.
func leafText(t token) string {
	switch t.kind {
	case arrayToken:
		return "[]"
	case mapToken:
		return "{}"
	case extensionToken:
		if date, isTime := timestampText(t); isTime {
			return date
		}
		if date, isTime := zonedTimeText(t); isTime {
			return date
		}
		return rawExtensionText(t)
	case simpleToken:
		return fmt.Sprint(t.simple)
	}
	return stringText(t.data)
}
