package main

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/raft"
)

// diffLogs prints the first entry at which two logs differ.
func diffLogs(a, b *offline.Stopped, asJSON bool) error {
	d, err := offline.CompareLogs(a, b)
	if err == nil {
		err = printJSONIf(asJSON, object{"equal": !d.Before && d.At == 0, "first": d.From, "last": d.Last, "differs_at": d.At, "committed": d.Committed})
	}
	text := textOutput(asJSON)
	switch {
	case err != nil:
		return err
	case d.Before:
		fmt.Fprintf(text, "the logs differ before entry %d, the first entry that both still contain\n", d.From)
	case d.At == 0:
		fmt.Fprintf(text, "entries %d to %d are equal\n", d.From, d.Last)
		for _, s := range []*offline.Stopped{a, b} {
			if s.Last > d.Last {
				fmt.Fprintf(text, "%s continues up to entry %d\n", s.Dir, s.Last)
			}
		}
		return nil
	default:
		fmt.Fprintf(text, "entry %d is the first that differs\n", d.At)
		for _, s := range []*offline.Stopped{a, b} {
			err := s.Blocks(d.At, d.At+1, func(block raft.Block) error {
				return viewEntries(block, func(e entryView) error {
					_, err := fmt.Fprintf(text, "%s: term %d, %s, cluster time %d, %d bytes: %s\n", s.Dir, e.Term, e.Kind, e.Time, e.bytes, e.summary())
					return err
				})
			})
			if err != nil {
				return err
			}
		}
	}
	if d.Committed {
		return withCode(exitFailed, errors.New("the servers have different committed entries: stop the cluster, "+
			"keep all data directories, and report this as a bug"))
	}
	return withCode(exitFailed, fmt.Errorf("the logs differ from entry %d on; this is normal for entries that are not committed: "+
		"the next leader replaces them", d.At))
}
