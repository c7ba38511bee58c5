package launch

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// ParseMembers reads a list such as "1@10.0.0.1:4501,2@10.0.0.2:4501". Run checks the members against each other.
func ParseMembers(list string) ([]raft.Member, error) {
	var members []raft.Member
	items := strings.FieldsFunc(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	if len(items) == 0 {
		items = []string{""} // Refuse it below: Run would take an empty list for a cluster of one server.
	}
	for _, item := range items {
		number, address, found := strings.Cut(item, "@")
		id, err := strconv.ParseUint(number, 10, 64)
		if !found || err != nil || id == 0 {
			return nil, fmt.Errorf("oarlock: member %q is not ID@HOST:PORT with an id of 1 or more; "+
				"write a list such as 1@10.0.0.1:4501,2@10.0.0.2:4501", item)
		}
		if err := config.CheckAddress(address); err != nil {
			return nil, fmt.Errorf("oarlock: member %d: %w", id, err)
		}
		members = append(members, raft.Member{ID: raft.ServerID(id), Address: address})
	}
	// With "$SELF,$OTHERS" and an empty variable, each server would begin a cluster of its own.
	for between := range strings.SplitSeq(list, ",") {
		if strings.TrimSpace(between) == "" {
			return nil, fmt.Errorf("oarlock: the list %q lacks a member before or after a comma; check for an empty variable "+
				"or a line break, or remove the comma", list)
		}
	}
	return members, nil
}
