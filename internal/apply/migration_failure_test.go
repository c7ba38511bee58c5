package apply

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

type migrationFunc func() error

func (migrationFunc) Versions() (lowest, highest uint64)         { return 1, 2 }
func (migrationFunc) SetVersion(uint64)                          {}
func (f migrationFunc) Migrate(uint64, statemachine.Entry) error { return f() }

func TestFailedMigrationNamesTheWayOut(t *testing.T) {
	for _, f := range []migrationFunc{func() error { return errors.New("no cents") }, func() error { panic("no cents") }} {
		p := Program{VersionMin: 1, VersionMax: 2, versioned: f}
		err := p.migrate(wire.Rules{Version: 1}, wire.Rules{Version: 2}, statemachine.Entry{})
		require.ErrorContains(t, err, "cannot migrate to version 2 (the log is intact: start a program whose migration is corrected)")
		require.ErrorContains(t, err, "no cents")
	}
}
