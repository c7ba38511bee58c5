package dbtest

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/oarlock/oarlock/persistentlog/dblog"
)

// ruleChecker compares a database with its expected contents. It finds violations that a log would either tolerate or
// report with an unclear error.
type ruleChecker struct {
	options Options
	name    string
	db      dblog.Database // nil while the database is closed
	want    map[string][]byte
}

// trickyKeys are in ascending order. They expose databases that compare keys as signed bytes, as C strings or by
// length.
var trickyKeys = []string{"\x00", "\x01", "\x01\x00", "\x01\x00\x01", "\x01\x00\x02", "\x01\xff", "A", "a", "\x80", "\xfe", "\xff"}

func keyRange(from, to int) dblog.Range {
	return dblog.Range{From: []byte(trickyKeys[from]), To: []byte(trickyKeys[to])}
}

func newRuleChecker(o Options) (p *ruleChecker, err error) {
	id := newStoreID()
	p = &ruleChecker{options: o, name: hex.EncodeToString(id[:]), want: make(map[string][]byte)}
	p.db, err = o.open(p.name, true)
	return p, err
}

func checkRules(o Options) (err error) {
	p, err := newRuleChecker(o)
	if err != nil {
		return fmt.Errorf("cannot create a database: %w", err)
	}
	defer func() {
		if p.db != nil {
			err = errors.Join(err, p.db.Close())
		}
	}()
	for _, step := range []struct {
		rule string
		do   func() error
	}{
		{"a new database must be empty", func() error { return nil }},
		{"read must return the records of its range in order", func() error { return p.writeKeys(nil, 1, 9, 1, 8, 2, 7, 3, 6, 4, 5) }},
		{"each store must have its own records", p.checkSecondDatabase},
		{"write must replace the value of a key", func() error { return p.writeKeys(nil, 2, 1, 4) }},
		{"write must delete exactly its ranges", func() error { return p.writeKeys([]dblog.Range{keyRange(2, 4), keyRange(7, 9)}, 3, 1) }},
		{"write must delete before it stores", func() error { return p.writeKeys([]dblog.Range{keyRange(1, 6)}, 4, 3) }},
		{"records must survive close and open", func() error { return p.reopen(false) }},
		{"a completed write must survive a crash", func() error { return errors.Join(p.writeKeys(nil, 5, 2), p.reopen(true)) }},
		{"a failed write must be stored completely or not at all", p.checkFailedWrites},
	} {
		if err = step.do(); err == nil {
			err = p.compareAllRanges()
		}
		if err != nil {
			return fmt.Errorf("%s: %w", step.rule, err)
		}
	}
	return nil
}

// writeKeys deletes the given ranges and stores a new version of the selected keys.
func (p *ruleChecker) writeKeys(deleted []dblog.Range, version byte, which ...int) error {
	for _, r := range deleted {
		maps.DeleteFunc(p.want, func(key string, _ []byte) bool { return key >= string(r.From) && key < string(r.To) })
	}
	var records []dblog.Record
	for _, i := range which {
		p.want[trickyKeys[i]] = []byte{version, 0, byte(i)}
		records = append(records, dblog.Record{Key: []byte(trickyKeys[i]), Value: p.want[trickyKeys[i]]})
	}
	return p.db.Write(deleted, records)
}

func (p *ruleChecker) checkSecondDatabase() error {
	other, err := newRuleChecker(p.options)
	if err != nil {
		return err
	}
	return errors.Join(other.compareAllRanges(), other.db.Close())
}

func (p *ruleChecker) reopen(crash bool) error {
	err := p.options.closeOrCrash(p.db, crash)
	p.db = nil
	if err != nil {
		return err
	}
	db, err := p.options.open(p.name, false)
	if err == nil {
		p.db = db
	}
	return err
}

func (p *ruleChecker) checkFailedWrites() error {
	for seed := byte(0); seed < 8 && p.options.FailNextWrite != nil; seed++ {
		before := maps.Clone(p.want)
		p.options.FailNextWrite(p.db, uint64(seed))
		if p.writeKeys([]dblog.Range{keyRange(2, 7)}, 10+seed, 1, 4, 8) == nil {
			return errNoFailure
		}
		if err := p.reopen(true); err != nil {
			return err
		}
		if p.compareAllRanges() != nil {
			p.want = before
		}
		if err := p.compareAllRanges(); err != nil {
			return err
		}
	}
	return nil
}

// compareAllRanges reads every possible range and checks the result. A database may return only the first records of a
// range.
func (p *ruleChecker) compareAllRanges() error {
	same := func(a, b dblog.Record) bool { return bytes.Equal(a.Key, b.Key) && bytes.Equal(a.Value, b.Value) }
	for from := range trickyKeys {
		var want []dblog.Record
		for to := from + 1; to < len(trickyKeys); to++ {
			if value, ok := p.want[trickyKeys[to-1]]; ok {
				want = append(want, dblog.Record{Key: []byte(trickyKeys[to-1]), Value: value})
			}
			for _, bytesWanted := range []int{1, 1000} {
				got, err := p.db.Read(keyRange(from, to), bytesWanted)
				if err != nil {
					return err
				}
				if !slices.EqualFunc(got, want[:min(len(want), max(len(got), 1))], same) {
					return fmt.Errorf("range %x contains the records %x, but a read of %d bytes returned %.64x",
						keyRange(from, to), want, bytesWanted, got)
				}
			}
		}
	}
	return nil
}
