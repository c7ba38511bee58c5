// Package seglog is the default PersistentLog. It appends the blocks of all groups on a server to segment files, in the
// order in which they are saved. Each Save takes one synced write, which bypasses the page cache on ext4 and XFS.
//
// # Files
//
// A store is a directory. The file "identity" contains the store's ids, "LOCK" excludes other processes, and "witness"
// (the sync marker) records the last acknowledged save. The subdirectory "segments" contains the log.
//
// A segment begins with a header and a checkpoint. The checkpoint contains every group's metadata: log bounds, entry
// terms, memberships, current term and vote, bootstrap record and snapshot pointer. Older segments are therefore needed
// only for their blocks. The checkpoint is followed by one batch per Save. A full segment ends with a seal, a record
// that identifies the next segment and lists the positions of the blocks that are still in use (live). As a result,
// Open needs to read only the seals and the newest segment. docs/dev/internal-formats.md specifies the on-disk format.
//
// # The end of the log
//
// Each batch is synced before the next is written. If an unreadable batch is followed by more data, it must have been
// durable, so the store is damaged. An unreadable batch at the very end is treated as a write interrupted by a crash,
// unless the sync marker shows that the batch was durable. Segment files are reused, but stale data is never mistaken
// for a valid batch, because each batch contains its segment's random salt.
//
// # Old segments
//
// The oldest segment is recycled once it contains no live blocks. Segments are recycled strictly in order, because
// blocks in a later segment may supersede blocks in an earlier one. A group that does not compact its log can therefore
// keep old segments in use. If that happens and most of the stored data is garbage, each Save copies some of that
// group's blocks to the newest segment. Log.UnreadableEntries reports the blocks that cannot be copied.
//
// # Failed writes
//
// After the first write, sync or rename that fails, nothing more is written to the disk, and every Save returns
// persistentlog.ErrFenced with the cause.
package seglog
