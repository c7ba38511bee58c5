package main

import (
	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
)

// listOf converts each item. The result is never nil, so that JSON has an empty list.
func listOf[T, V any](items []T, convert func(T) V) []V {
	list := make([]V, len(items))
	for i, item := range items {
		list[i] = convert(item)
	}
	return list
}

func periodObject(p backup.Period) object { return object{"from": p.From.UTC(), "to": p.To.UTC()} }

func setObject(s backup.ShardSet) object {
	return object{"id": s.ID, "name": s.Name, "kind": s.Kind, "replicas": s.Replicas, "groups": s.Groups}
}

func backupObject(info backup.Info, verified bool) object {
	return object{
		"cluster": info.Cluster.String(), "verified": verified, "sets": listOf(info.Shards, setObject),
		"missing": listOf(info.Missing, func(m backup.Missing) object { return object{"group": m.Group, "reason": m.Reason} }),
		"groups": listOf(info.Groups(), func(g backup.Info) object {
			return object{
				"group": g.Snapshot.Group, "application": g.Application, "version": g.Version, "last": g.Last,
				"entries": []object{{"first": g.Snapshot.Index, "last": g.Last}}, "times": listOf(g.Periods(), periodObject),
				"taken": g.Taken.UTC(), "server": g.Server, "state_bytes": g.Snapshot.Size,
			}
		}),
	}
}

func archiveObject(groups []archive.Info, sets []backup.ShardSet, verified bool) object {
	return object{
		"cluster": groups[0].Cluster.String(), "verified": verified, "warning": groups[0].Warning, "sets": listOf(sets, setObject),
		"groups": listOf(groups, func(g archive.Info) object {
			return object{
				"group": g.Group, "application": g.Application, "version": g.Version, "last": g.Last,
				"entries":      listOf(g.Ranges, func(r archive.Range) object { return object{"first": r.First, "last": r.Last} }),
				"times":        listOf(periodsOf(g, g.Ranges...), periodObject),
				"full_backups": listOf(g.Fulls, func(f archive.Full) object { return object{"index": f.Index, "taken": f.Taken.UTC()} }),
				"objects":      g.Objects, "bytes": g.Bytes, "unreadable": listOf(g.Unreadable, error.Error),
			}
		}),
	}
}
