package apply

import (
	"bufio"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// CheckNoRetiredItems returns an error if the snapshot base, or the log after it up to last, uses a schema item that has
// left both the program and the active schema. The program would execute those entries differently. It checks only a
// layer at level 2. A zero base is the empty state. It is safe for concurrent use.
func (a *Applier) CheckNoRetiredItems(base raft.SnapshotMeta, last raft.Index) error {
	active := a.Rules()
	if !a.program.IsLayer() || active.Level < 2 || active.Initial == wire.InitialLogged || base.Index >= last {
		return nil
	}
	rules, err := a.rulesOfSnapshot(base)
	if err == nil {
		err = a.program.checkNotRetired(rules.Schema, active)
	}
	next := logHistory(a.ctx, a.log, a.group)(base.Index+1, last+1)
	for index := base.Index; index < last && err == nil; {
		var b raft.Block
		if b, err = next(); err != nil {
			return err
		}
		index = b.Next() - 1
		if b.Kind() != raft.KindUpgrade {
			continue
		}
		for body := range b.Entries() {
			rules, _, malformed := wire.DecodeUpgrade(body)
			err = errors.Join(err, malformed, a.program.checkNotRetired(rules.Schema, active))
		}
	}
	return err
}

func (a *Applier) rulesOfSnapshot(meta raft.SnapshotMeta) (wire.Rules, error) {
	if meta.Index == 0 {
		return wire.Rules{}, nil
	}
	file, err := a.snapshots.Open(meta, 0)
	if err != nil {
		return wire.Rules{}, err
	}
	at, _, err := ReadHeader(bufio.NewReaderSize(file, BufferBytes))
	return at.ActiveRules(), errors.Join(err, file.Close())
}

func (p *Program) checkNotRetired(items []string, active wire.Rules) error {
	for _, item := range items {
		_, isActive := slices.BinarySearch(active.Schema, item)
		if _, has := slices.BinarySearch(p.SchemaUnder(active), item); !has && !isActive && !wire.IsNameItem(item) {
			return fmt.Errorf("the history uses %q, which this program no longer has", item)
		}
	}
	return nil
}
