package wire

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// ChooseHistory returns the history id (see HistoryOf) that more than half of the servers report for a group. Servers
// that report "" are not counted; if all do, it returns "". If no id has a majority, the error matches ErrCluster.
func ChooseHistory(histories map[raft.ServerID]string) (string, error) {
	servers, total := make(map[string][]raft.ServerID), 0
	for _, id := range slices.Sorted(maps.Keys(histories)) {
		if history := histories[id]; history != "" {
			servers[history] = append(servers[history], id)
			total++
		}
	}
	var sets []string
	for history, ids := range servers {
		if len(ids) > total/2 {
			return history, nil
		}
		sets = append(sets, fmt.Sprint(ids))
	}
	if total == 0 {
		return "", nil
	}
	slices.Sort(sets)
	return "", Reword(ErrCluster, "servers %s run different histories, because they were created or restored separately under "+
		"the same cluster id. Start any server that is down. Save each history with `oarlock backup --server ID`; then keep "+
		"one, stop the servers of the others, and let them join it with empty data directories", strings.Join(sets, " and "))
}

// Reword returns an error that matches class with errors.Is, but whose message is only the formatted text. Do not send it
// over a connection: the receiver would prepend the message of class.
func Reword(class error, format string, args ...any) error {
	return &rewordedError{class, fmt.Sprintf(format, args...)}
}

type rewordedError struct {
	class error
	text  string
}

func (e *rewordedError) Error() string { return e.text }

func (e *rewordedError) Is(target error) bool { return target == e.class }
