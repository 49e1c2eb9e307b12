package archive

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// backlog has the tasks of a backup, in one queue for each set of writers. With a single queue, all workers would wait
// for the same few nodes, because the parts of a range have the same replicas, and adjacent ranges often do.
type backlog struct {
	queues  []*taskQueue
	waiting int
}

type taskQueue struct {
	writers []ids.NodeID
	tasks   []task
	running int // tasks that were taken from this queue, and have not ended
}

func (b *backlog) add(writers []ids.NodeID, tasks ...task) {
	i := slices.IndexFunc(b.queues, func(q *taskQueue) bool { return slices.Equal(q.writers, writers) })
	if i < 0 {
		i = len(b.queues)
		b.queues = append(b.queues, &taskQueue{writers: writers})
	}
	b.queues[i].tasks = append(b.queues[i].tasks, tasks...)
	b.waiting += len(tasks)
}

// take returns a task from the queue that has the fewest running, or a nil queue if no task is waiting.
func (b *backlog) take() (t task, from *taskQueue) {
	for _, q := range b.queues {
		if len(q.tasks) > 0 && (from == nil || q.running < from.running) {
			from = q
		}
	}
	if from == nil {
		return task{}, nil
	}
	t, from.tasks = from.tasks[0], from.tasks[1:]
	from.running++
	b.waiting--
	return t, from
}
