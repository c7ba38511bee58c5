package engine

import (
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/oarlock/oarlock/client"
)

// The linearizability check does not rely on the order in which commands were executed. For each key it takes only what
// clients could observe, and searches for an order that explains it.

// linearizabilityTimeout limits the real time of one search for one key. A history that needs longer counts as
// unchecked.
const linearizabilityTimeout = 10 * time.Second

type historyInput struct {
	kind   CallKind
	number uint32
	expect uint32
}

type historyOutput struct {
	known    bool
	swapped  bool
	register uint32 // the value before a command, or the value that a read returned
	length   int
	list     uint64 // the hash of the list
}

type historyState struct {
	register uint32
	length   int
	list     uint64
}

var historyModel = porcupine.Model{
	Init: func() any { return historyState{} },
	Step: func(state, input, output any) (bool, any) {
		if restored, ok := input.(historyState); ok { // The input of a rollback is the state in its backup.
			return true, restored
		}
		s, in, out := state.(historyState), input.(historyInput), output.(historyOutput)
		if in.kind == CallRead {
			return out.register == s.register && out.length == s.length && out.list == s.list, s
		}
		if in.kind == CallAppend {
			s.length++
			s.list = mixHash(s.list, uint64(in.number))
			return !out.known || out.length == s.length, s
		}
		fits := !out.known || out.register == s.register
		if in.kind == CallSwap {
			if out.known {
				fits = fits && out.swapped == (s.register == in.expect)
			}
			if s.register != in.expect {
				return fits, s
			}
		}
		s.register = in.number
		return fits, s
	},
}

// buildHistory returns the history of one key. A call with an unknown outcome may take effect at any time until the
// end of the run.
//
// hinted holds the same calls, with each command pinned to the moment of its first execution. The hint only narrows
// each call's interval, so an order that explains hinted also explains history. Such an order is found at once, whereas
// dozens of calls that overlap during a long outage can keep an unhinted search busy for minutes.
func buildHistory(ops []*op, o *groupOracle, key int) (history, hinted []porcupine.Operation) {
	for _, k := range ops {
		if k.group != o || int(k.key) != key || k.kind > CallRead || k.refused || !k.mustBeLinearizable() {
			continue
		}
		p := porcupine.Operation{
			Input: historyInput{k.kind, k.number, k.expect}, Call: int64(k.invoked), Return: int64(k.returned), Output: historyOutput{},
		}
		switch {
		case k.err == nil && k.ended:
			p.Output = k.historyOutput()
		case k.isReadOnly():
			continue
		case errors.Is(k.err, client.ErrResultTooLarge):
		case k.changeNumber == 0:
			continue // Skip a command that never ran: it can be ordered after everything that clients observed.
		default:
			p.Return = math.MaxInt64
		}
		history = append(history, p)
		if k.changeNumber != 0 {
			p.Call, p.Return = max(p.Call, int64(k.executedAt)), min(p.Return, int64(k.executedAt))
		}
		hinted = append(hinted, p)
	}
	for _, b := range o.rollbacks {
		if b.changeNumber == 0 || len(history) == 0 {
			continue
		}
		restored := historyState{register: b.keys[key].register, length: len(b.keys[key].list)}
		for _, v := range b.keys[key].list {
			restored.list = mixHash(restored.list, uint64(v))
		}
		history = append(history, porcupine.Operation{Input: restored, Call: int64(b.finishSentAt), Return: cmp.Or(int64(b.acknowledgedAt), math.MaxInt64)})
		hinted = append(hinted, porcupine.Operation{Input: restored, Call: int64(b.executedAt), Return: int64(b.executedAt)})
	}
	return history, hinted
}

func (k *op) historyOutput() historyOutput {
	b := k.result[8:]
	out := historyOutput{known: true}
	switch k.kind {
	case CallRead:
		out.register, out.length = binary.BigEndian.Uint32(b), len(b)/4-1
		for i := range out.length {
			out.list = mixHash(out.list, uint64(binary.BigEndian.Uint32(b[4+4*i:])))
		}
	case CallSwap:
		out.swapped, out.register = b[0] == 1, binary.BigEndian.Uint32(b[1:])
	case CallAppend:
		out.length = int(binary.BigEndian.Uint32(b))
	default:
		out.register = binary.BigEndian.Uint32(b)
	}
	return out
}

// checkHistories checks that the answers that each group's clients received are linearizable.
func (w *world) checkHistories() {
	for _, o := range w.oracle.groups {
		for key := range keysMax {
			history, hinted := buildHistory(w.oracle.ops, o, key)
			if len(history) == 0 {
				continue
			}
			if porcupine.CheckOperationsTimeout(historyModel, hinted, linearizabilityTimeout) == porcupine.Ok {
				w.countSituation(sawHistoryChecked)
				continue
			}
			switch porcupine.CheckOperationsTimeout(historyModel, history, linearizabilityTimeout) {
			case porcupine.Ok:
				w.countSituation(sawHistoryChecked)
			case porcupine.Illegal:
				w.fail(checkLinearizable, "the answers that clients of group %d received for key %d are not linearizable", o.group, key)
			case porcupine.Unknown:
				w.countSituation(sawCheckUnfinished)
			}
		}
	}
}
