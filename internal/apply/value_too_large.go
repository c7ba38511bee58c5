package apply

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
)

// errValueTooLarge is the outcome of a command for which the machine has returned ValueTooLarge. Its text is fixed, because a
// session keeps only the code.
var errValueTooLarge = fmt.Errorf("%w: it was undone, because a key or a value exceeds the key-value store's limit of 16 MiB: "+
	"spread the data over several keys", wire.ErrTooLarge)

var valueTooLarge [1]byte

// ValueTooLarge returns the result with which the C library's key-value store fails a command that it has undone
// (design/bindings.md#key-value-store). The result is empty, and is recognized by its address, so no application can
// return it by accident.
//
// This outcome needs no level: 0.10.0 stops at such an entry, so no log has another outcome for it.
func ValueTooLarge() []byte { return valueTooLarge[:0] }

func isValueTooLarge(result []byte) bool {
	return cap(result) == 1 && &result[:1][0] == &valueTooLarge[0]
}
