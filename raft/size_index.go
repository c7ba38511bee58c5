package raft

import "sort"

// sizeIndex estimates the size in bytes of a range of recent entries, so that the Node can enforce its limits without
// holding the entries. It stores a point at every large block, and otherwise every few KiB, and interpolates between
// points. An estimate is off by less than sizePointSpacing at each end of the range and at each truncation inside it. A
// large block is never split.
type sizeIndex struct {
	points     []sizePoint
	next       Index
	totalBytes uint64
}

// sizePoint records the total size of the entries before index.
type sizePoint struct {
	index       Index
	bytesBefore uint64
}

// sizePointSpacing is the distance between points in bytes. Each point costs 16 bytes of memory.
const sizePointSpacing = 4 << 10

// add records a block that was appended to the log.
func (w *sizeIndex) add(first, next Index, bytes int) {
	if len(w.points) == 0 || bytes >= sizePointSpacing || w.totalBytes-w.points[len(w.points)-1].bytesBefore >= sizePointSpacing {
		w.points = append(w.points, sizePoint{index: first, bytesBefore: w.totalBytes})
	}
	w.totalBytes += uint64(bytes)
	w.next = next
}

// pointsAround returns the last point at or below i, and the next point or the end of the log. k is the position of p.
func (w *sizeIndex) pointsAround(i Index) (p, q sizePoint, k int) {
	k = sort.Search(len(w.points), func(k int) bool { return w.points[k].index > i }) - 1
	q = sizePoint{index: w.next, bytesBefore: w.totalBytes}
	if k+1 < len(w.points) {
		q = w.points[k+1]
	}
	return w.points[max(k, 0)], q, k
}

// bytesBefore estimates the size of the entries before index i. Only differences between its results are meaningful.
func (w *sizeIndex) bytesBefore(i Index) uint64 {
	if len(w.points) == 0 || i >= w.next {
		return w.totalBytes
	}
	p, q, k := w.pointsAround(i)
	if k < 0 || q.index == p.index {
		return p.bytesBefore
	}
	return p.bytesBefore + (q.bytesBefore-p.bytesBefore)*uint64(i-p.index)/uint64(q.index-p.index)
}

// size estimates the size of the entries in the range [from, to).
func (w *sizeIndex) size(from, to Index) int {
	if from >= to {
		return 0
	}
	return int(w.bytesBefore(to) - w.bytesBefore(from))
}

// messageEnd returns the exclusive end index for a message that carries the first entries of the range [from, to). The
// message has at least one entry, is limited to roughly bytesMax bytes, and does not end inside a large block.
func (w *sizeIndex) messageEnd(from, to Index, bytesMax int) Index {
	if w.size(from, to) <= bytesMax {
		return to
	}
	target := w.bytesBefore(from) + uint64(bytesMax)
	k := sort.Search(len(w.points), func(k int) bool { return w.points[k].bytesBefore > target }) - 1
	end := w.next
	if k >= 0 && w.points[k].index > from {
		end = w.points[k].index
	} else if k+1 < len(w.points) {
		end = w.points[k+1].index
	}
	return max(from+1, min(end, to))
}

func (w *sizeIndex) truncate(from Index) {
	if from >= w.next {
		return
	}
	w.totalBytes = w.bytesBefore(from)
	for len(w.points) > 0 && w.points[len(w.points)-1].index >= from {
		w.points = w.points[:len(w.points)-1]
	}
	w.next = from
}

// compact drops the points that describe only entries below first.
func (w *sizeIndex) compact(first Index) {
	k := sort.Search(len(w.points), func(k int) bool { return w.points[k].index > first }) - 1
	// Waiting until half of the points are obsolete keeps the amortized cost of copying constant.
	if k > len(w.points)/2 {
		w.points = append(w.points[:0], w.points[k:]...)
	}
}
