package server

import (
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// CheckErasable returns the error with which EraseGroup would refuse to stop a replica.
func CheckErasable(r *Replica) error { return r.checkErasable() }

// EraseStored runs the steps of EraseGroup that follow the replica's stop.
func EraseStored(log persistentlog.PersistentLog, snapshots persistentlog.Snapshots, id raft.GroupID, removed bool) error {
	identity, err := log.Identity()
	if err != nil {
		return err
	}
	s := &shared{options: Options{Log: log, Snapshots: snapshots}, identity: identity}
	return s.eraseStored(id, removed, func(u persistentlog.Update) error { return log.Save([]persistentlog.Update{u}) })
}
