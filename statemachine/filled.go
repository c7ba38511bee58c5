package statemachine

import "errors"

// ErrFilled is returned by Durable.Load if data was written to the storage directly, without a server, so that the other
// servers would lack it. A server refuses to start with such storage, but server.BackupMachine accepts it. If the storage
// has an index and records, Load returns them with the error, because they give the version of the state.
var ErrFilled = errors.New("the storage was filled without a server")
