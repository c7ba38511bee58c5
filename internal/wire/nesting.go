package wire

import (
	"errors"
	"io"
)

// valueDepthMax is far more than the nesting of any of oarlock's own types.
const valueDepthMax = 64

// PruneValue makes the MessagePack value at the start of b safe for the msgpack library, which recurses without a limit
// and allocates whatever a header announces. It fails if the value is incomplete. It never modifies b.
//
// Whatever is nested deeper than valueDepthMax becomes nil. A decoder of oarlock's own types skips such a part as an
// unknown field, or fails before it. Unlike a refusal, pruning thus leaves the result of every stored entry unchanged.
func PruneValue(b []byte) ([]byte, error) {
	var pruned []byte // the result for b[:copied]
	copied, c := 0, rpcCursor{b: b}
	left := [valueDepthMax + 1]uint64{1} // the values still to come at each depth
	for depth := 0; depth >= 0; {
		left[depth]--
		t, ok := rpcReadToken(c.b)
		switch {
		case !ok:
			return nil, errors.New("byte 0xc1 is not valid MessagePack")
		case t.size == 0 || t.size > uint64(len(c.b)):
			return nil, io.ErrUnexpectedEOF
		case depth == valueDepthMax:
			pruned = append(append(pruned, b[copied:len(b)-len(c.b)]...), 0xc0)
			if c.skip() == nil {
				return nil, io.ErrUnexpectedEOF
			}
			copied = len(b) - len(c.b)
		default:
			depth++
			c.b, left[depth] = c.b[t.size:], t.children
		}
		for depth >= 0 && left[depth] == 0 {
			depth--
		}
	}
	if pruned == nil {
		return b, nil
	}
	return append(pruned, b[copied:]...), nil
}
