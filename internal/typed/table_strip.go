package typed

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// This file removes dropped fields from the rows of a snapshot (design/tables.md#rows).

// rowToStrip returns the node of the table's rows, or nil if a snapshot takes them as they are. dropping has the paths of the
// active fields that the program drops.
func (t *table) rowToStrip(dropping []string) *node {
	numbering := &t.set.numbering
	hasForgottenNumbers := numbering.last > uint64(len(numbering.columns))
	if !hasForgottenNumbers || t.set.snapshotsKeepDroppedFields() {
		return nil
	}
	if slices.ContainsFunc(dropping, func(path string) bool { return strings.HasPrefix(path, t.path+"[]") }) {
		return nil
	}
	return t.codec.root
}

// A rowStripper copies rows without the fields that have no column. It changes no node, so any goroutine can have one.
type rowStripper struct {
	from decoder
	to   encoder
}

// strip returns bytes that are valid until the next call.
func (s *rowStripper) strip(n *node, row []byte) ([]byte, error) {
	s.from.reader, s.from.checked, s.to.out = reader{data: row}, true, s.to.out[:0]
	if err := s.copyValue(n); err != nil {
		return nil, fmt.Errorf("oarlock: cannot remove the dropped fields from %s: %w", n.path, err)
	}
	return s.to.out, nil
}

func (s *rowStripper) copyValue(n *node) error {
	switch {
	case n.numbered:
		return s.copyFields(n)
	case n.path != "" && n.elem != nil:
		return s.copyElements(n)
	}
	return s.copyLeaf()
}

// copyLeaf copies a value that has no columns inside.
func (s *rowStripper) copyLeaf() error {
	start := s.from.at
	if err := s.from.skip(anyDepth); err != nil {
		return err
	}
	s.to.out = append(s.to.out, s.from.data[start:s.from.at]...)
	return nil
}

func (s *rowStripper) copyFields(n *node) error {
	length, err := s.from.mapHeader()
	if err != nil {
		return err
	}
	header, count, unread := len(s.to.out), 0, n.stored
	s.to.out = appendLength(s.to.out, len(n.stored), mapCodes)
	for range length {
		lacking, found, err := s.from.nextNumber(unread)
		unread = unread[lacking:]
		if found {
			s.to.out = appendShortestUint(s.to.out, unread[0].column.number)
			err = s.copyValue(unread[0].node)
			unread = unread[1:]
			count++
		}
		if err != nil {
			return err
		}
	}
	s.to.setFieldCount(n, header, count)
	return nil
}

// copyElements copies a pointer, a slice, an array or a map.
func (s *rowStripper) copyElements(n *node) error {
	start := s.from.at
	children, err := s.from.skipToken()
	if err != nil {
		return err
	}
	s.to.out = append(s.to.out, s.from.data[start:s.from.at]...)
	for i := int64(0); i < children && err == nil; i++ {
		if isKey := n.kind == reflect.Map && i%2 == 0; isKey {
			err = s.copyLeaf()
		} else {
			err = s.copyValue(n.elem)
		}
	}
	return err
}
