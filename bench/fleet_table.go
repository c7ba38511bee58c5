package main

import (
	"io"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
	_ "github.com/oarlock/oarlock/statemachine/pebblestate" // sets diskrows.Open
)

type tableFleet[D any] struct{ Devices oarlock.Table[string, D] }

func (s *tableFleet[D]) put(key string, d D) { s.Devices.Put(key, d) }
func (s *tableFleet[D]) size() int           { return s.Devices.Len() }

func (s *tableFleet[D]) get(key string) D {
	d, _ := s.Devices.Get(key)
	return d
}

func newTableFleet(upgraded bool) oarlock.StateMachine {
	if upgraded {
		return secondRelease(&tableFleet[placedDevice]{}).New()
	}
	model, _, _ := firstRelease(&tableFleet[device]{})
	return model.New()
}

func selectDisk(c *config.Config) { c.TableStorage = config.KVDisk }

// attachDisk puts the rows of a machine that has no server into a database in dir.
func attachDisk(machine oarlock.StateMachine, dir string) (io.Closer, error) {
	store, database, err := diskrows.Open(dir, diskrows.Options{})
	if err == nil {
		machine.(rows.Holder).SetRowStore(store)
	}
	return database, err
}
