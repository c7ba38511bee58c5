package clients

import (
	"cmp"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/system/descriptors"
)

// Options has the same fields as server.ClientOptions. See that type for documentation.
type Options struct {
	ConnectionsMax      int
	OutstandingMax      int
	OutstandingBytesMax int
	UnreadBytesMax      int
	RequestTimeout      time.Duration
	IdleTimeout         time.Duration
	WriteTimeout        time.Duration
	FilesReserved       int
	Authorizer          Authorizer
	WaitersMax          int
}

func (o Options) withDefaults() Options {
	o.ConnectionsMax = cmp.Or(o.ConnectionsMax, 4096)
	o.OutstandingMax = cmp.Or(o.OutstandingMax, 8192)
	o.OutstandingBytesMax = cmp.Or(o.OutstandingBytesMax, 16<<20)
	o.UnreadBytesMax = cmp.Or(o.UnreadBytesMax, 16<<20)
	o.RequestTimeout = cmp.Or(o.RequestTimeout, 10*time.Second)
	o.IdleTimeout = cmp.Or(o.IdleTimeout, 10*time.Minute)
	o.WriteTimeout = cmp.Or(o.WriteTimeout, 10*time.Second)
	o.FilesReserved = cmp.Or(o.FilesReserved, descriptors.Default)
	o.WaitersMax = cmp.Or(o.WaitersMax, 20_000)
	return o
}

// Validate returns an error if any setting is invalid.
func (o Options) Validate() error {
	o = o.withDefaults()
	if o.ConnectionsMax < 1 || o.OutstandingMax < 1 || o.OutstandingBytesMax < 1 || o.UnreadBytesMax < 1 {
		return fmt.Errorf("server: ConnectionsMax (%d), OutstandingMax (%d), OutstandingBytesMax (%d) and UnreadBytesMax (%d) must be positive",
			o.ConnectionsMax, o.OutstandingMax, o.OutstandingBytesMax, o.UnreadBytesMax)
	}
	if o.WaitersMax < 0 {
		return fmt.Errorf("server: Clients.WaitersMax (%d) must not be negative", o.WaitersMax)
	}
	if o.FilesReserved < 0 {
		return fmt.Errorf("server: FilesReserved (%d) must not be negative", o.FilesReserved)
	}
	if o.RequestTimeout < 0 || o.IdleTimeout < 0 || o.WriteTimeout < 0 {
		return fmt.Errorf("server: RequestTimeout (%v), IdleTimeout (%v) and WriteTimeout (%v) must not be negative", o.RequestTimeout, o.IdleTimeout, o.WriteTimeout)
	}
	return nil
}
