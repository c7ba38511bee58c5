package statemachine

import "errors"

// ErrFilled is an error for Durable.Load. It reports that the storage was filled without a server, so the other servers
// would lack its data. A server refuses to start with such storage, but server.BackupMachine accepts it.
var ErrFilled = errors.New("the storage was filled without a server")
