package wire

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// Beat is the notice that two servers with several groups exchange in every heartbeat interval
// (design/server.md#quiet-groups). Its timestamps use a server's running time: the time since the server started,
// excluding periods when it was paused.
type Beat struct {
	Run     uint64        `msgpack:"run"`     // a random id that changes each time the sender restarts
	Epoch   uint64        `msgpack:"epoch"`   // changes when the sender resets the link
	Time    time.Duration `msgpack:"time"`    // the sender's running time
	Timeout time.Duration `msgpack:"timeout"` // the sender's shortest election timeout

	// AckEpoch and AckTime are from the newest beat that the sender has received. AckItems is the number of items that
	// it has received since the last reset.
	AckEpoch uint64        `msgpack:"ack_epoch"`
	AckTime  time.Duration `msgpack:"ack_time"`
	AckItems uint64        `msgpack:"ack_items,omitempty"`

	// Items holds the oldest unacknowledged BeatItems, encoded. First is the number of items that were sent before them.
	First uint64 `msgpack:"first,omitempty"`
	Items []byte `msgpack:"items,omitempty"`
}

// BeatItem is a per-group record in a Beat. A sleep item creates a bond, which lets a leader and a follower rely on beats
// instead of heartbeats. A wake item ends the bond.
type BeatItem struct {
	Group raft.GroupID
	Bond  uint64    // the id that the leader assigned to the bond
	Term  raft.Term // zero in a wake item, which has none of the following fields

	Round       raft.Round
	Index       raft.Index
	Full        bool
	Priority    uint8
	ClusterTime int64
	Time        time.Duration // the sender's running time (see Beat) that corresponds to ClusterTime
}

const (
	// BeatItemBytesMax is the largest size of an encoded BeatItem.
	BeatItemBytesMax = 7*9 + 1 + 2
	// BeatOverheadMax is the largest size of an encoded Beat without its items.
	BeatOverheadMax = 192
)

// AppendBeatItem appends an item to Beat.Items.
func AppendBeatItem(dst []byte, i *BeatItem) []byte {
	dst = appendUint(appendUint(appendUint(dst, uint64(i.Group)), i.Bond), uint64(i.Term))
	if i.Term == 0 {
		return dst
	}
	var full uint64
	if i.Full {
		full = 1
	}
	for _, v := range [...]uint64{uint64(i.Round), uint64(i.Index), full, uint64(i.Priority), uint64(i.ClusterTime), uint64(i.Time)} {
		dst = appendUint(dst, v)
	}
	return dst
}

// DecodeBeatItems decodes Beat.Items.
func DecodeBeatItems(b []byte) (items []BeatItem, err error) {
	c := cursor{b: b}
	for len(c.b) > 0 {
		i := BeatItem{Group: raft.GroupID(c.uint()), Bond: c.uint(), Term: raft.Term(c.uint())}
		if i.Term != 0 {
			i.Round, i.Index, i.Full = raft.Round(c.uint()), raft.Index(c.uint()), c.uint() != 0
			i.Priority, i.ClusterTime, i.Time = uint8(c.uint()), c.nonNegativeInt64(), time.Duration(c.nonNegativeInt64())
		}
		items = append(items, i)
	}
	return items, c.finish("the items of a beat")
}
