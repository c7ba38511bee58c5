package apply

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// callRecorder records the calls that change a state, each with the announced level.
type callRecorder struct {
	level uint64
	calls []string
}

func (*callRecorder) Schema() []string                   { return nil }
func (*callRecorder) Versions() (lowest, highest uint64) { return 1, 2 }
func (*callRecorder) SetVersion(uint64)                  {}
func (*callRecorder) Inspect() statemachine.Inspection   { return statemachine.Inspection{} }

func (r *callRecorder) SetSchema(active statemachine.Schema) error {
	r.level = active.Level
	return nil
}

func (r *callRecorder) ChangeSchema(next []string) error {
	r.calls = append(r.calls, fmt.Sprintf("%d: schema %v", r.level, next))
	return nil
}

func (r *callRecorder) Migrate(_ uint64, e statemachine.Entry) error {
	r.calls = append(r.calls, fmt.Sprintf("%d: migration with level %d", r.level, e.Level))
	return nil
}

func TestLayerReloadsOnceAtLevel2AndMigratesAtLevel3(t *testing.T) {
	rules := func(level, version uint64, schema ...string) wire.Rules {
		return wire.Rules{Level: level, Version: version, Schema: schema}
	}
	newGroup := rules(3, 1, "a")
	newGroup.Initial = wire.InitialDue
	for _, c := range []struct {
		from, to wire.Rules
		calls    []string
	}{
		{rules(2, 1, "a"), rules(3, 1, "a"), []string{"2: schema [a]"}},
		{rules(2, 1), rules(3, 1), []string{"2: schema []"}},
		{rules(1, 1, "a"), rules(3, 2, "b"), []string{"2: schema [a]", "3: schema [b]", "3: migration with level 3"}},
		{rules(0, 1), rules(3, 2, "b"), []string{"1: schema [b]", "2: schema [b]", "3: migration with level 3"}},
		{rules(0, 1), rules(2, 2, "b"), []string{"1: schema [b]", "1: migration with level 1"}},
		{rules(0, 1), newGroup, []string{"3: schema [a]"}},
		{rules(3, 1, "a"), rules(3, 1, "a"), nil},
	} {
		r := &callRecorder{level: c.from.Level}
		p := Program{VersionMin: 1, VersionMax: 2, LevelMax: 3, versioned: r, typed: r, inspector: r}
		require.NoError(t, p.migrate(c.from, c.to, statemachine.Entry{}))
		require.Equal(t, c.calls, r.calls, "from %v to %v", c.from, c.to)
		require.Equal(t, c.to.Level, r.level)
	}
}
