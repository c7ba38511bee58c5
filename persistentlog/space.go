package persistentlog

import "errors"

// SpaceManaged is an optional interface for a PersistentLog whose disk can fill up. If the log implements it, the
// cluster rejects new commands while a majority of servers are out of disk space, and resumes when space is freed. If
// the log does not implement SpaceManaged, a full disk makes Save fail, which stops the server.
type SpaceManaged interface {
	// Room returns the log's disk space manager. The server calls it once, after opening the log.
	Room() SpaceManager
}

// SpaceManager manages a log's disk space. This includes a reserve: space that the log preallocates and then releases
// when a log write or a snapshot would not otherwise fit.
//
// The methods may be called from any goroutine and may block on disk I/O. All calls finish before the log is closed.
type SpaceManager = Room

// Room is the type for which SpaceManager is an alias. Prefer SpaceManager in new code.
type Room interface {
	// Look reports the available disk space and adjusts the size of the reserve. Its argument is the number of
	// additional bytes that the server may need for snapshots and incoming entries. An error means that the available
	// space is currently unknown; it does not stop the server.
	Look(besides int64) (SpaceState, error)
	// Spend is called before the server writes the given number of bytes to the log or to a snapshot. It releases part
	// of the reserve if necessary. If the error matches ErrNoSpace, the server does not write the snapshot. Log writes
	// proceed regardless of the error.
	Spend(bytes int64) error
}

// SpaceAlarm is an optional interface for a SpaceManager. It lets the manager report a full disk immediately, instead
// of at the next call to SpaceManager.Look.
type SpaceAlarm interface {
	// Alarm returns a channel that receives a value when a log write hits a full disk and uses the reserve. The server
	// then calls Look immediately.
	Alarm() <-chan struct{}
}

// ErrNoSpace means that the data does not fit, because the remaining disk space is reserved for the log.
var ErrNoSpace = errors.New("persistentlog: not enough disk space")

// SpaceState is the result of SpaceManager.Look. All sizes are in bytes.
type SpaceState = RoomState

// RoomState is the type for which SpaceState is an alias. Prefer SpaceState in new code.
type RoomState struct {
	// Path is the log directory. It tells the operator on which file system to free space.
	Path string
	// Free is the free space, not counting the reserve.
	Free int64
	// Reserve is the current size of the reserve (preallocated disk space, see SpaceManager), and ReserveMax is its
	// target size.
	Reserve, ReserveMax int64
	// Full is true if there is no free space except the reserve. Once set, Full stays true until free space is well
	// above that level.
	Full bool
	// Missing is how many bytes must be freed before Full becomes false. If only Low is true, it is how many bytes must
	// be freed before Low becomes false.
	Missing int64
	// Low is true if the disk may soon be full.
	Low bool
	// Deleted is true if the log's files were deleted while it is open. Full must then be true too.
	Deleted bool `json:",omitempty" msgpack:",omitempty"`
}
