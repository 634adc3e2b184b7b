// A queue without a limit, so that the reader of a worker's connection never waits.

package workflow

import "sync"

type queue[T any] struct {
	mutex    sync.Mutex
	changed  *sync.Cond
	items    []T
	isClosed bool
}

func newQueue[T any]() *queue[T] {
	q := &queue[T]{}
	q.changed = sync.NewCond(&q.mutex)
	return q
}

func (q *queue[T]) put(item T) {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	q.items = append(q.items, item)
	q.changed.Signal()
}

func (q *queue[T]) close() {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	q.isClosed = true
	q.changed.Signal()
}

// take waits for items, and returns them all. It returns nil if the queue is closed and empty.
func (q *queue[T]) take() []T {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	for q.items == nil && !q.isClosed {
		q.changed.Wait()
	}
	items := q.items
	q.items = nil
	return items
}
