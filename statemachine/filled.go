package statemachine

import "errors"

// ErrFilled is an error for Durable.Load. It reports that the storage was filled without a server, so the other servers
// would lack its data. A server refuses to start with such storage, but server.BackupMachine accepts it. If
// the storage has an index and records, Load returns them with the error, because they give the version of the state.
var ErrFilled = errors.New("the storage was filled without a server")
