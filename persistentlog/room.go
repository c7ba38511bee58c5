package persistentlog

import "errors"

// Roomy is an optional interface of a PersistentLog whose disk can become full. With it, the servers refuse new
// commands while a majority of them has no disk space, and accept them again later. Without it, a full disk makes Save
// fail, and the server stops.
type Roomy interface {
	// Room returns the Room of the log. The server calls it once, after it has opened the log.
	Room() Room
}

// Room manages the disk space of a log, including a reserve: space that the log preallocates, and releases when a log
// write or a snapshot needs room.
//
// Its methods may be called from any goroutine, may wait for the disk, and return before the log is closed.
type Room interface {
	// Look returns how much space there is, and adapts the size of the reserve. besides is the number of bytes that the
	// server may need for snapshots and for entries that it is receiving. An error means that the space is not known now.
	// It does not stop the server.
	Look(besides int64) (RoomState, error)
	// Spend is called before the server writes the given number of bytes to the log or to a snapshot. It releases part
	// of the reserve if necessary. If the error matches ErrNoRoom, the server does not write the snapshot. Log writes
	// proceed regardless of the error.
	Spend(bytes int64) error
}

// RoomAlarm is an optional interface of a Room that can report a full disk at once.
type RoomAlarm interface {
	// Alarm returns a channel that receives a value when a write of the log has found the disk full and has used the
	// reserve. The server then calls Look at once.
	Alarm() <-chan struct{}
}

// ErrNoRoom means that the remaining disk space is reserved for the log.
var ErrNoRoom = errors.New("persistentlog: no room on the disk")

// RoomState has the result of Room.Look. All sizes are in bytes.
type RoomState struct {
	// Path is the directory of the log. Space must be freed on its file system.
	Path string
	// Free is the free space, without the reserve.
	Free int64
	// Reserve is the current size of the reserve, ReserveMax its intended size.
	Reserve, ReserveMax int64
	// Full is true if there is no free space except the reserve. It becomes false only when free space is well above
	// that level.
	Full bool
	// Missing is how much space must be freed to clear Full. If only Low is set, it is the space needed to clear Low.
	Missing int64
	// Low is true if the disk may soon be full.
	Low bool
}
