package statetext

import (
	"errors"
	"slices"
	"strings"
)

var (
	zeroTime     = token{kind: extensionToken, extension: timeExtension, data: []byte("\x00\x00\x00\x00\xff\xff\xff\xf1\x88\x6e\x09\x00")}
	zeroTimeText = timeText(firstSecond, 0)
)

// add adds the next value to the line. It reports whether the value is blank although a row may store it. As for the state
// hash, nil equals empty.
func (t *goType) add(w *rowWriter) (isBlank bool, err error) {
	first, err := w.next()
	if err != nil {
		return false, err
	}
	return t.addFrom(w, first)
}

// addFrom is like add, for a value whose first token is read.
func (t *goType) addFrom(w *rowWriter, first token) (isBlank bool, err error) {
	switch t.kind {
	case goStruct, goMessage:
		return t.addFields(w, first)
	case goPointer:
		return first.isNil(), t.addPointer(w, first)
	case goMap, goSlice, goArray:
		return t.addElements(w, first)
	case goBytes:
		if first.isNil() {
			first.kind = bytesToken
		}
		return first.kind == bytesToken && len(first.data) == 0, w.untypedFrom(first)
	case goText:
		if first.kind == bytesToken && w.style.isJSON {
			first.kind = stringToken
		}
	case goEnum:
		w.add(enumText(w.style, t.names, t.path, w.style.simple(first.simple)))
		return false, first.require(simpleToken)
	}
	start := len(w.line)
	err = w.untypedFrom(first)
	return t.kind == goTime && string(w.line[start:]) == zeroTimeText, err
}

// addBlank adds the value of a field that a row omits.
func (t *goType) addBlank(w *rowWriter) error {
	if t.kind == goArray {
		return w.list("[", "]", t.length, func(int) error { return t.elem.addBlank(w) })
	}
	blank := t.blank
	if blank.kind == bytesToken {
		blank.data = make([]byte, max(t.length, 0))
	}
	_, err := t.addFrom(w, blank)
	return err
}

// addPointer adds nil, or & and the value, so that a pointer to nil differs from nil. JSON has only the value.
func (t *goType) addPointer(w *rowWriter, header token) error {
	if header.isNil() {
		return w.untypedFrom(header)
	}
	if header.kind != arrayToken || header.length != 1 {
		return errors.New("a pointer is neither nil nor an array of one value")
	}
	if !w.style.isJSON {
		w.add("&")
	}
	_, err := t.elem.add(w)
	return err
}

// addFields adds a struct or a message, without its dropped fields. The text also leaves out the blank ones: a row omits
// most of those, but still has a struct whose only data is in a dropped field. JSON has all but the unset fields of a message.
func (t *goType) addFields(w *rowWriter, header token) (isBlank bool, err error) {
	if err := header.require(mapToken); err != nil {
		return false, err
	}
	texts, start := make([]string, len(t.fields)), len(w.line)
	take := func(i int) {
		texts[i], w.line = t.fields[i].label(w.style)+string(w.line[start:]), w.line[:start]
	}
	err = w.nested(header.length, func(int) error {
		number, err := w.number()
		if err != nil {
			return err
		}
		i, isKnown := t.positions[number]
		if !isKnown {
			return w.skip()
		}
		isBlank, err := t.fields[i].add(w)
		take(i)
		if isBlank && !w.style.isJSON {
			texts[i] = ""
		}
		return err
	})
	if err == nil && w.style.isJSON {
		err = w.nested(len(t.fields), func(i int) error {
			if isUnset := t.kind == goMessage && t.fields[i].kind == goPointer; isUnset || texts[i] != "" {
				return nil
			}
			defer take(i)
			return t.fields[i].addBlank(w)
		})
	}
	texts = slices.DeleteFunc(texts, func(text string) bool { return text == "" })
	w.add("{" + strings.Join(texts, ", ") + "}")
	return len(texts) == 0, err
}

func (f goField) label(s style) string {
	if f.isNumbered && !s.isJSON {
		return f.name + ": "
	}
	return s.label(f.name)
}

func (t *goType) addElements(w *rowWriter, header token) (isBlank bool, err error) {
	kind := arrayToken
	if t.kind == goMap {
		kind = mapToken
	}
	if err := header.require(kind); err != nil && !header.isNil() {
		return false, err
	}
	areAllBlank := true
	element := func() error {
		isBlank, err := t.elem.add(w)
		areAllBlank = areAllBlank && isBlank
		return err
	}
	if t.kind == goMap {
		err = w.sorted(header.length, func(int) error { return w.entry(element) })
	} else {
		err = w.list("[", "]", header.length, func(int) error { return element() })
	}
	return header.length == 0 || t.kind == goArray && areAllBlank, err
}
