package apply

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/oarlock/oarlock/raft"
)

// Outcome is what the caller of a command gets, in a form that two builds can compare (design/upgrades.md#answers). Its
// values are part of the protocol between servers. Any other than the following is the checksum of a successful result.
type Outcome uint32

const (
	// OutcomeUnknown belongs to an entry that is no command, or that was not executed during the recording.
	OutcomeUnknown Outcome = iota
	// OutcomeRefused stands for every error, because a correct release may reword one.
	OutcomeRefused
	outcomeChecksumMin
)

const outcomeBytes = 4

// Outcomes has the outcomes of the entries just before Next.
type Outcomes struct {
	Next   raft.Index `msgpack:"next,omitempty"`
	Values []byte     `msgpack:"outcomes,omitempty"` // outcomeBytes for each entry, little-endian
	// IsSure means that the state was known to be right after these entries.
	IsSure bool `msgpack:"sure,omitempty"`
	// Hashing means that a state hash delays the entries from Next on.
	Hashing bool `msgpack:"hashing,omitempty"`
}

// At returns the outcome of any entry.
func (o *Outcomes) At(i raft.Index) Outcome {
	if value := o.from(i); value != nil {
		return Outcome(binary.LittleEndian.Uint32(value))
	}
	return OutcomeUnknown
}

// from returns the values from that of an entry on, or nil.
func (o *Outcomes) from(i raft.Index) []byte {
	if i >= o.Next || o.Next-i > raft.Index(len(o.Values)/outcomeBytes) {
		return nil
	}
	return o.Values[len(o.Values)-int(o.Next-i)*outcomeBytes:]
}

// Recording collects the outcomes of a batch.
type Recording struct {
	Outcomes
	// Withholds makes Execute put the answers into Withheld. Their waiters stay open, so the caller must send or fail them.
	Withholds bool
	Withheld  []Answer // not sorted, because a retry overtakes the pending batch
}

// NewRecording returns the recording for the entries in the range [from, to).
func NewRecording(from, to raft.Index, withholds bool) *Recording {
	return &Recording{Outcomes: Outcomes{Next: to, Values: make([]byte, (to-from)*outcomeBytes)}, Withholds: withholds}
}

// answer passes the answer to a command on to its caller, if one waits here.
func (a *Applier) answer(answer Answer) {
	r := a.recording
	if r != nil {
		answer.Outcome = a.outcomeOf(answer.result, answer.err)
		binary.LittleEndian.PutUint32(r.from(answer.Entry), uint32(answer.Outcome))
	}
	switch {
	case answer.Waiter == nil:
	case r != nil && r.Withholds:
		r.Withheld = append(r.Withheld, answer)
	default:
		answer.Send()
	}
}

func (a *Applier) outcomeOf(result []byte, err error) Outcome {
	if isRefusal, _ := a.isRefusal(result); isRefusal || err != nil {
		return OutcomeRefused
	}
	return max(Outcome(crc32.Checksum(result, castagnoli)), outcomeChecksumMin)
}
