package admin

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// SummarizeUpgrades turns the results of UpgradeGroups into one status, as client.Client.Upgrade describes it.
// The result keeps the type of one group, because new fields would break Python programs that unpack it.
func SummarizeUpgrades(action wire.UpgradeAction, results []Result[wire.UpgradeStatus]) (sum wire.UpgradeStatus, err error) {
	if len(results) == 1 {
		return results[0].Value, results[0].Err
	}
	if _, err := splitResults(results); err != nil {
		mayHaveChanged := func(r Result[wire.UpgradeStatus]) bool { return r.Err == nil || errors.Is(r.Err, wire.ErrUnknown) }
		if action != wire.UpgradeShow && slices.ContainsFunc(results, mayHaveChanged) {
			err = partlyDoneError{fmt.Errorf("%w; other groups may have changed, so repeat the request", err)}
		}
		return sum, err
	}
	sum = results[0].Value
	// Report the versions of one group, because different state machines count their versions separately.
	if i := slices.IndexFunc(results, hasStepLeft); i >= 0 {
		s := results[i].Value
		sum.Version, sum.VersionMin, sum.VersionMax, sum.SchemaItems = s.Version, s.VersionMin, s.VersionMax, s.SchemaItems
	}
	sum.Blockers, sum.LevelBlockers = mergeBlockers(results)
	sum.Fills = mergeFills(results)
	reachable := max(sum.Level, sum.LevelDue) // the level that every group has or can take
	ready := true
	for _, r := range results {
		sum.Finalized, sum.Held = sum.Finalized && r.Value.Finalized, sum.Held && r.Value.Held
		if !catalog.HasLastLevel(r.Group, r.Value.Level) {
			sum.Level, sum.LevelMax = min(sum.Level, r.Value.Level), min(sum.LevelMax, r.Value.LevelMax)
			reachable = min(reachable, max(r.Value.Level, r.Value.LevelDue))
		}
		ready = ready && (r.Value.Finalized || r.Value.CanFinalize)
		if sum.Atomic != wire.AtomicOff {
			sum.Atomic = cmp.Or(r.Value.Atomic, sum.Atomic)
		}
		if sum.PendingCount == 0 && len(sum.Summary) == 0 { // Like the versions, the items are those of one group.
			sum.PendingItems, sum.PendingCount, sum.Summary = r.Value.PendingItems, r.Value.PendingCount, r.Value.Summary
		}
	}
	sum.CanFinalize = ready && !sum.Finalized
	sum.LevelDue = 0
	if reachable > sum.Level {
		sum.LevelDue = reachable
	}
	return sum, nil
}

// mergeFills adds up the progress of each fill in the groups that have not finished it.
func mergeFills(results []Result[wire.UpgradeStatus]) (merged []wire.UpgradeFill) {
	for _, r := range results {
		for _, fill := range r.Value.Fills {
			i := slices.IndexFunc(merged, func(m wire.UpgradeFill) bool { return m.Name == fill.Name })
			if i < 0 {
				merged = append(merged, fill)
				continue
			}
			merged[i].Filled += fill.Filled
			merged[i].Rows += fill.Rows
			merged[i].Problem = cmp.Or(merged[i].Problem, fill.Problem)
		}
	}
	return merged
}

// mergeBlockers lists each blocker of an activation, and each of a level, once, with the first group that it blocks.
func mergeBlockers(results []Result[wire.UpgradeStatus]) (ofActivation, ofLevel []wire.UpgradeBlocker) {
	merge := func(of func(wire.UpgradeStatus) []wire.UpgradeBlocker) (merged []wire.UpgradeBlocker) {
		listed := make(map[wire.UpgradeBlocker]bool)
		for _, r := range results {
			for _, b := range of(r.Value) {
				if !listed[b] {
					listed[b] = true
					merged = append(merged, wire.UpgradeBlocker{Server: b.Server, Reason: r.Name + ": " + b.Reason})
				}
			}
		}
		return merged
	}
	return merge(func(s wire.UpgradeStatus) []wire.UpgradeBlocker { return s.Blockers }),
		merge(func(s wire.UpgradeStatus) []wire.UpgradeBlocker { return s.LevelBlockers })
}

func hasStepLeft(r Result[wire.UpgradeStatus]) bool {
	return r.Value.Version < r.Value.VersionMax || len(r.Value.Blockers) > 0
}

// SummarizeChecks turns the results of CheckGroups into one, as client.Client.Check describes it.
func SummarizeChecks(results []Result[wire.CheckResult]) (sum wire.CheckResult, err error) {
	if len(results) == 1 {
		return results[0].Value, results[0].Err
	}
	good, err := splitResults(results)
	worst := make(map[raft.ServerID]wire.ReplicaCheck)
	for _, r := range good {
		for _, replica := range r.Value.Replicas {
			if severity(replica) > 0 {
				replica.Reason = r.Name + ": " + cmp.Or(replica.Reason, string(replica.Outcome))
			}
			if known, ok := worst[replica.Server]; !ok || severity(replica) > severity(known) {
				worst[replica.Server] = replica
			}
		}
		for _, text := range r.Value.Unchecked {
			sum.Unchecked = append(sum.Unchecked, r.Name+": "+text)
		}
		for _, d := range r.Value.Differences {
			d.Text = r.Name + ": " + d.Text
			sum.Differences = append(sum.Differences, d)
		}
	}
	for id, replica := range worst {
		if err != nil && severity(replica) == 0 { // Report "not compared": the server may differ in a group whose check failed.
			replica.Outcome, replica.Reason = wire.OutcomeNotCompared, "some groups could not be checked"
			worst[id] = replica
		}
	}
	sum.Index = results[0].Value.Index
	sum.Replicas = slices.SortedFunc(maps.Values(worst), func(a, b wire.ReplicaCheck) int { return cmp.Compare(a.Server, b.Server) })
	return sum, err
}

// severity orders the outcomes of a check. It is 0 for a replica that agrees.
func severity(r wire.ReplicaCheck) int {
	switch {
	case r.Quarantined:
		return 3
	case r.Outcome == wire.OutcomeDiffers:
		return 2
	case r.Outcome != wire.OutcomeAgrees:
		return 1
	}
	return 0
}

// splitResults returns the successful results, and one error that names the groups that failed.
func splitResults[T any](results []Result[T]) (good []Result[T], err error) {
	var further []raft.GroupID
	for i, r := range results {
		switch failedBefore := i - len(good); {
		case r.Err == nil:
			good = append(good, r)
		case failedBefore < shardsNamedMax:
			err = errors.Join(err, r.Failure())
		default:
			further = append(further, r.Group)
		}
	}
	if len(further) > 0 {
		err = fmt.Errorf("%w\nthe request has also failed in groups %s", err, wire.NameGroups(further))
	}
	return good, err
}
