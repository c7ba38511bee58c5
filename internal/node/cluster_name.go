package node

import (
	"crypto/sha256"

	"github.com/oarlock/oarlock/raft"
)

// ClusterNamed returns the id for a cluster's name. A name that is already an id is used as it is. Stores and certificates
// contain the result, so it must never change.
func ClusterNamed(name string) raft.ClusterID {
	if id, err := raft.ParseClusterID(name); err == nil {
		return id
	}
	sum := sha256.Sum256([]byte("oarlock cluster " + name))
	return raft.ClusterID(sum[:16])
}
