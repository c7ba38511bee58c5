package oarlock

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/typed"
)

// A Fill records how far a function from NewFill has come. Make it a field of a model's state.
type Fill typed.Fill

// Done reports whether the function has changed all rows. It becomes true at the same entry on all servers.
func (f *Fill) Done() bool { return (*typed.Fill)(f).Done() }

// A Filler is the function of a Fill.
type Filler[K comparable, V any] struct {
	field         *typed.FillField
	requireUnused func(declaration string)
	addVersion    func(version uint64, fill func(K, V) (V, error))
}

// NewFill declares a function that changes each row of a table once, typically to fill a new field. field and table are names
// of fields of the state: a new one of the type Fill, and the table.
//
// The fill begins when every member has the release, and runs in batches between commands, also after a restart or a failover.
// The fills of one table run one after another, so declare a new Fill below the earlier ones.
//
// From its beginning, commands read each row as the function returns it, and the fill skips the rows that they write. So they must
// set the new field in new rows. Queries, watches and indexes have the stored rows. The function must be as deterministic as a
// command, and may run several times for one row. If it fails, the fill halts at that row, and tries it again each minute.
// Commands get such a row as it is stored, and must correct it under its key. `oarlock upgrade status` shows the progress.
//
// Call NewFill before the model's first use. It panics if the state lacks such fields.
func NewFill[S, C, R any, K comparable, V any](model *Model[S, C, R], field, table string, fill func(key K, row V) (V, error)) *Filler[K, V] {
	core, versions := model.core, &functionVersions[func(K, V) (V, error)]{{0, fill}}
	core.requireUnused("NewFill")
	if fill == nil {
		panic("oarlock: NewFill: the function is nil")
	}
	declared, err := typed.DeclareFill(core.codec, field, table, func(version uint64) func(K, V) (V, error) { return versions.at(version) })
	if err != nil {
		panic("oarlock: NewFill: " + err.Error())
	}
	return &Filler[K, V]{declared, core.requireUnused, func(version uint64, fill func(K, V) (V, error)) {
		addVersion(core, "Filler.Version", versions, version, fill)
	}}
}

// Version sets the function for the given application version and later ones. Use it to correct a fill that has begun.
// Declare that version with Model.Version first. Version returns f.
func (f *Filler[K, V]) Version(version uint64, fill func(key K, row V) (V, error)) *Filler[K, V] {
	f.addVersion(version, fill)
	return f
}

// BatchRows sets the number of rows in a batch, which is 500 by default. Commands wait during a batch, so lower it for large
// rows. The number decides results, so it must be a constant of the release. A fill keeps the one with which it has begun.
// BatchRows returns f.
func (f *Filler[K, V]) BatchRows(rows int) *Filler[K, V] {
	f.requireUnused("Filler.BatchRows")
	if rows < 1 {
		panic(fmt.Sprintf("oarlock: Filler.BatchRows: a batch cannot have %d rows", rows))
	}
	f.field.BatchRows = rows
	return f
}
