package main

import (
	"fmt"
	"os"
	"strings"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/raft"
)

// confirmWithClusterID makes the user confirm an action by typing the cluster's id or name, unless --confirm has it.
func confirmWithClusterID(action string, cluster raft.ClusterID, given string) error {
	return confirmID(action, "the cluster", "nothing was changed", cluster, given)
}

// confirmID fails unless the user confirms an action with the cluster's id. It prompts for the id if given is empty. In
// the messages, name describes the cluster, and outcome describes the result of not confirming.
func confirmID(action, name, outcome string, cluster raft.ClusterID, given string) error {
	if given == "" {
		fmt.Fprintf(stdout, "%s, type the id of %s, %s: ", action, name, cluster)
		line, err := readAnswer(os.Stdin)
		if err != nil && line == "" {
			return withCode(exitUsage, fmt.Errorf("not confirmed, so %s; in a script, use --confirm", outcome))
		}
		given = strings.TrimSpace(line)
	}
	if normalizeID(given) != cluster.String() {
		return withCode(exitUsage, fmt.Errorf("%q is not the id of %s (%s), so %s", given, name, cluster, outcome))
	}
	return nil
}

// normalizeID returns the printed id of the cluster that has the given name or id.
func normalizeID(text string) string { return node.ClusterNamed(text).String() }
