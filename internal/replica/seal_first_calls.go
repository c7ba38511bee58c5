package replica

import (
	"bytes"
	"slices"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
)

// firstCalls finds the first calls of each command since the start, whose outcomes a leader compares even if all members have its
// build. A clock or a random id in a result then fails at once (design/upgrades.md#answers).
type firstCalls struct {
	credit  map[string]int // by name; a command with firstCallsCredit needs no further comparison
	settled []byte         // the head of the latest command with that credit, which saves most lookups
	pending []firstCall    // sorted by entry
	split   string         // the command whose outcomes have differed without a seal, or ""
}

type firstCall struct {
	entry raft.Index
	name  string
}

// A refusal earns 1, because it may end before the code in question. So four successes suffice, or 32 refusals.
const (
	successCredit    = 8
	firstCallsCredit = 4 * successCredit
	firstCallsMax    = 1024 // limits the pending calls, and the names
)

// callHeads begin a named command of a Go model, and a call of a Python method. A MessagePack string with the name follows.
var callHeads = [...][]byte{[]byte("\xc1"), []byte("\x82\xa6Method")}

// nameOf returns a command's bytes up to the end of its name, and that name. Both are empty for a model's unnamed command.
func nameOf(command []byte) (head, name []byte) {
	const shortString, shortLengthMask, string8 = 0xa0, 0x1f, 0xd9
	for _, prefix := range callHeads {
		rest, isNamed := bytes.CutPrefix(command, prefix)
		if !isNamed || len(rest) < 2 {
			continue
		}
		begin, length := len(prefix)+1, int(rest[0]&shortLengthMask)
		if rest[0] == string8 {
			begin, length = begin+1, int(rest[1])
		} else if rest[0]&^shortLengthMask != shortString {
			break
		}
		if end := begin + length; end <= len(command) {
			return command[:end], command[begin:end]
		}
	}
	return nil, nil
}

// note records a command that the leader has appended.
func (c *firstCalls) note(entry raft.Index, command []byte) {
	if len(c.settled) > 0 && bytes.HasPrefix(command, c.settled) {
		return
	}
	switch head, name := nameOf(command); {
	case c.credit[string(name)] >= firstCallsCredit:
		c.settled = append(c.settled[:0], head...)
	case len(c.pending) < firstCallsMax && len(c.credit) < firstCallsMax:
		c.pending = append(c.pending, firstCall{entry, string(name)})
	}
}

// describe names the command of an entry, or returns "" unless that is a first call.
func (c *firstCalls) describe(entry raft.Index) string {
	switch k := slices.IndexFunc(c.pending, func(call firstCall) bool { return call.entry == entry }); {
	case k < 0:
		return ""
	case c.pending[k].name == "":
		return "the model's command"
	default:
		return "the command `" + c.pending[k].name + "`"
	}
}

// confirm follows an answer that was sent.
func (c *firstCalls) confirm(answer *apply.Answer) {
	c.dropBefore(answer.Entry)
	if len(c.pending) == 0 || c.pending[0].entry != answer.Entry {
		return
	}
	if c.credit == nil {
		c.credit = map[string]int{}
	}
	name := c.pending[0].name
	if answer.Outcome == apply.OutcomeRefused {
		c.credit[name]++
	} else {
		c.credit[name] += successCredit
	}
	c.pending = c.pending[1:]
}

func (c *firstCalls) dropBefore(entry raft.Index) {
	for len(c.pending) > 0 && c.pending[0].entry < entry {
		c.pending = c.pending[1:]
	}
}
