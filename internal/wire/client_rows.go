package wire

import "bytes"

// RowsRequest has the parameters of the method rows. A binding gets it as a MessagePack map.
type RowsRequest struct {
	Table string `msgpack:"table"`
	// From and To select the encoded keys in the range [From, To). An empty To means no end.
	From  []byte `msgpack:"from"`
	To    []byte `msgpack:"to"`
	Limit uint64 `msgpack:"limit"`
	// Follows asks for the rows and changes after Position, which is empty at first (design/tables.md#watches).
	Follows  bool   `msgpack:"follows,omitempty"`
	Position string `msgpack:"position,omitempty"`
}

func (r *RowsRequest) appendTo(buf []byte) []byte {
	buf = appendUint(rpcAppendBytes(rpcAppendBytes(rpcAppendText(buf, r.Table), r.From), r.To), r.Limit)
	if r.Follows {
		return rpcAppendText(buf, r.Position)
	}
	return buf
}

func (c *rpcCursor) rowsRequest() *RowsRequest {
	return &RowsRequest{Table: string(c.bytes()), From: bytes.Clone(c.bytes()), To: bytes.Clone(c.bytes()), Limit: c.uint()}
}

// Commands wait while a page of rows is copied, so it ends at one of these limits. Its last row may exceed the second.
const (
	PageRowsMax = 1000
	PageBytes   = 256 << 10
)

// The values of ClientRows.Format.
const (
	RowsOfGo     = "go"
	RowsOfPython = "python"
)

// ClientRows is the result of the method rows. The server decodes no key and no row.
type ClientRows struct {
	Format string `msgpack:"format"` // empty if the state machine is neither a model nor a class
	// Tables lists the active tables, unless the request has named one of them. The other fields are then empty.
	Tables []TableSize `msgpack:"tables,omitempty"`
	// Types describes the table as the head of a snapshot does.
	Types []byte `msgpack:"types,omitempty"`
	// Names has the program's name of each field whose stored name differs, by its path. The path of an enum's value is
	// that of its field, a dot and its number.
	Names map[string]string `msgpack:"names,omitempty"`
	Keys  [][]byte          `msgpack:"keys,omitempty"`
	Rows  [][]byte          `msgpack:"rows,omitempty"`
	Next  []byte            `msgpack:"next,omitempty"` // the first key of the range that is not in this page

	// Only a request that follows gets these fields, which oarlock.Changes documents. A deleted row is empty.
	Indexes  []uint64 `msgpack:"indexes,omitempty"` // one for each key; 0 in a listing
	Reset    bool     `msgpack:"reset,omitempty"`
	Exact    bool     `msgpack:"exact,omitempty"`
	Position string   `msgpack:"position,omitempty"`
}

// TableSize is the size of one table. Bytes counts its encoded keys and rows, without indexes.
type TableSize struct {
	Name  string `msgpack:"name"`
	Rows  uint64 `msgpack:"rows"`
	Bytes uint64 `msgpack:"bytes"`
}

// Usage has the numbers behind the application's metrics. All its names come from the program, and none from a caller.
type Usage struct {
	Commands []CommandUsage `msgpack:"commands"`
	Tables   []TableSize    `msgpack:"tables"`
}

// CommandUsage counts the calls of one command since the state machine was created.
type CommandUsage struct {
	Name     string `msgpack:"name"`
	Executed uint64 `msgpack:"executed"`
	Refused  uint64 `msgpack:"refused"`
	Nanos    uint64 `msgpack:"nanos"` // of both kinds of calls; it may be estimated from samples
}

// ClientSchema is the result of the method schema.
type ClientSchema struct {
	Items []string `msgpack:"items,omitempty"`
}
