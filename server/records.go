package server

import (
	"errors"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
)

// records returns the store of local records, or nil if the snapshot store has none.
func (s *shared) records() persistentlog.Records {
	records, _ := s.options.Snapshots.(persistentlog.Records)
	return records
}

// readRecord decodes a local record. If there is none, it leaves into unchanged and returns nil.
func (r *replica) readRecord(name string, into any) error {
	if r.shared.records() == nil {
		return nil
	}
	value, err := r.shared.records().ReadRecord(r.group.ID, name)
	if errors.Is(err, persistentlog.ErrNoRecord) {
		return nil
	} else if err != nil {
		return err
	}
	return wire.DecodeClientValue(value, into)
}

// addRecordJob stores a value, as it is now, in a local record.
func (r *replica) addRecordJob(lane laneID, name string, value any, finish func(now time.Duration, err error)) {
	records, group := r.shared.records(), r.group.ID
	encoded, err := wire.EncodeClientValue(value)
	r.addJob(&funcJob{
		what: "write a record", lane: lane,
		run: func() error {
			if err != nil || records == nil {
				return err
			}
			return records.WriteRecord(group, name, encoded)
		},
		then: func(now time.Duration, j *funcJob) { finish(now, j.failure) },
	})
}
