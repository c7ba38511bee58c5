package replica

import (
	"errors"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
)

// records returns the store of local records, or nil if the snapshot store does not support them.
func (s *Shared) records() persistentlog.Records {
	records, _ := s.options.Snapshots.(persistentlog.Records)
	return records
}

// readRecord decodes the named local record. If the record does not exist, it returns nil and leaves the destination unchanged.
func (r *Replica) readRecord(name string, into any) error {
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

// addRecordJob encodes value now, and queues a job that writes it to the named local record.
func (r *Replica) addRecordJob(lane Lane, name string, value any, finish func(now time.Duration, err error)) {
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
