package wire

import "errors"

// Invitation is the body of the invite method. It asks a server that starts from a list for a store that the caller can
// add to the cluster. The result is the id of that store.
type Invitation struct {
	Cluster []byte `msgpack:"cluster"`
	Server  uint64 `msgpack:"server"` // the invited server
	// History and Applications are those in the status of the default group on a member.
	History      string   `msgpack:"history"`
	Applications []string `msgpack:"applications"`
	// Members has the client addresses of the members, which the server's own list may lack.
	Members []ClientAddress `msgpack:"members"`
	// Replace is true if the store will replace the one that the cluster has under the server's id.
	Replace bool `msgpack:"replace"`
}

// ErrClusterExists reports that a call would begin a cluster which has already begun. It is never sent.
var ErrClusterExists = errors.New("the cluster already exists")

// BootstrapCommand is how advice names the command that sends MethodBootstrap.
const BootstrapCommand = "oarlock bootstrap"

// NoBootstrapOption is how advice names the option that forbids a new cluster.
const NoBootstrapOption = "Options.NoBootstrap (start.no_bootstrap in the settings file)"

// LostMajorityAdvice ends the messages about a cluster that may never elect a leader again.
const LostMajorityAdvice = "if a majority has lost its disks, save what is left with `oarlock recover DATA_DIR...`"
