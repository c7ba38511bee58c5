package apply

import "slices"

// queue is a slice for elements that are mostly added at the end and removed from the front. Both operations take
// amortized constant time.
type queue[T any] struct {
	all     []T
	storage []T // the whole backing array of q.all; nil until the first insert
}

func (q *queue[T]) insert(at int, element T) {
	if n := len(q.all); n == cap(q.all) {
		if 2*n >= len(q.storage) {
			q.storage = make([]T, 2*n+1)
		}
		copy(q.storage, q.all)
		clear(q.all) // The copy is safe: q.all is in another array, or in the second half of q.storage.
		q.all = q.storage[:n]
	}
	if at == len(q.all) {
		q.all = append(q.all, element)
		return
	}
	q.all = slices.Insert(q.all, at, element)
}

func (q *queue[T]) remove(at int) {
	if at == 0 {
		q.dropFirst(1)
		return
	}
	q.all = slices.Delete(q.all, at, at+1)
}

func (q *queue[T]) dropFirst(n int) {
	clear(q.all[:n])
	q.all = q.all[n:]
}
