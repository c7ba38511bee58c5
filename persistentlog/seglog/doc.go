// Package seglog is the default PersistentLog. It writes the blocks of all groups of a server to segments: files that
// are written from front to back, in the order of the saves. A Save is one write and one fdatasync.
//
// # Files
//
// A store is a directory. The file identity has the ids of the store, LOCK keeps a second process out, and witness
// records the newest acknowledged save. The directory segments contains the log.
//
// A segment begins with a header and a checkpoint. The checkpoint is the small state of every group: the bounds of the
// log, terms, memberships, term and vote, bootstrap record, and snapshot pointer. So older segments are needed only for
// their blocks. After the checkpoint there is one batch for each Save. A full segment ends with a seal, which names the
// next segment and lists the positions of the segment's live blocks. So Open reads only the seals and the newest
// segment. docs/format.md describes the bytes.
//
// # The end of the log
//
// A batch is synced before the next one is written. So if a batch cannot be read and more data follows it, the batch
// had been durable, and the store is damaged. If nothing follows it, a crash interrupted the write, unless the witness
// shows that the batch had been durable. Files are reused, but old data in them is never mistaken for a batch, because
// each batch contains the random salt of its segment.
//
// # Old segments
//
// The oldest segment is reused as a new one when it contains no live block. Later segments must wait for it, because
// their blocks may replace blocks of earlier segments. If a group that does not compact its log keeps old segments in
// use, and most of the stored data is garbage, each Save copies some of that group's blocks to the newest segment.
//
// # Failed writes
//
// After the first write, sync or rename that fails, nothing more is written to the disk, and every Save returns
// persistentlog.ErrFenced with the cause.
package seglog
