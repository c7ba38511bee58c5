package wire

import "github.com/oarlock/oarlock/raft"

// BytesOutsideBlocks returns how many bytes of a MessagePack value are not log blocks. b may be only the beginning of
// the value. A string that begins in b counts with the length that it claims, so a reader can refuse it before it arrives.
func BytesOutsideBlocks(b []byte) (outside uint64) {
	for len(b) > 0 {
		t, ok := rpcReadToken(b)
		if !ok || t.size == 0 {
			break
		}
		arrived := min(t.size, uint64(len(b)))
		content := b[min(uint64(t.headerBytes), arrived):arrived]
		if arrived < t.size && len(content) < raft.BlockHeaderSize {
			break // It is too early to tell whether this is a block.
		}
		if !beginsBlock(content, t.size-uint64(t.headerBytes)) {
			outside += t.size
		}
		b = b[arrived:]
	}
	return outside
}

// beginsBlock reports whether b begins with the header of a block that has the given length.
func beginsBlock(b []byte, length uint64) bool {
	if len(b) < raft.BlockHeaderSize {
		return false
	}
	_, entries, err := raft.ParseBlockHeader(b)
	return err == nil && raft.BlockHeaderSize+uint64(entries) == length
}
