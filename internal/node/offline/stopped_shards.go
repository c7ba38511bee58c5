package offline

import (
	"bytes"
	"errors"

	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/persistentlog"
)

// hasCatalog reports whether a store has a catalog of shards, and not an application's group with that id.
func (s *Stopped) hasCatalog() bool {
	if _, err := s.snapshots.ReadRecord(catalog.Group, catalog.LabelRecord); !errors.Is(err, persistentlog.ErrNoRecord) {
		return true
	}
	record, _ := appname.Read(s.snapshots, catalog.Group) // A restored store has only this record before its first start.
	return record != nil && record.Name == catalog.Application
}

// readCatalog returns the state at the end of a log of the catalog's group.
func (m *merged) readCatalog() (*catalog.State, error) {
	var file bytes.Buffer
	info, err := m.backup(&file)
	if err != nil {
		return nil, err
	}
	return node.ReadCatalog(file.Bytes(), info.Last)
}
