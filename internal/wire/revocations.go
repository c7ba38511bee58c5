package wire

// RevocationNotice is what two servers tell each other about their lists of revoked names, in a survey and in its response.
type RevocationNotice struct {
	Digest  uint64 `msgpack:"digest"`
	List    []byte `msgpack:"list,omitempty"`    // absent unless the sender knows that the receiver has another list
	Damaged bool   `msgpack:"damaged,omitempty"` // the list may lack names, also because the sender is still joining
	Joins   bool   `msgpack:"joins,omitempty"`   // asks for ReplicaReport.Revoked too
}

// RevokeRequest is the body of MethodRevoke. Without names, it only asks for the list.
type RevokeRequest struct {
	Names []string `msgpack:"names,omitempty"` // each as it would be written in a file
	Lift  bool     `msgpack:"lift,omitempty"`
}

// RevokeResult is the result of MethodRevoke.
type RevokeResult struct {
	Refusal      string   `msgpack:"refusal,omitempty"` // why the change was not made, or not stored
	Names        []string `msgpack:"names,omitempty"`   // those of the request, as the list has them
	List         []byte   `msgpack:"list,omitempty"`
	Vanished     []string `msgpack:"vanished,omitempty"`   // the revoked names that have left the server's files
	OfServers    []string `msgpack:"of_servers,omitempty"` // the revoked names that match a server, and do not apply to it
	Doubts       []string `msgpack:"doubts,omitempty"`     // why a name may not be the intended one, or the list not complete
	Certificates bool     `msgpack:"certificates,omitempty"`
	Open         bool     `msgpack:"open,omitempty"` // the server admits callers without credentials
}
