package multiraft

import (
	"cmp"
	"context"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"go.etcd.io/raft/v3/raftpb"
)

const (
	// batchBytesMax bounds one batch of the log writer. Other jobs wait for the next batch.
	batchBytesMax = 16 << 20
	// backlogBytesMax bounds the bytes that wait for the disk. Above it, appends from other nodes are dropped
	// on arrival.
	backlogBytesMax = 64 << 20
)

// appendJob is a write to the log of one group.
type appendJob struct {
	from     *appender         // set by appender.add
	hard     *raftpb.HardState // nil: not newer
	entries  []*raftpb.Entry
	prevLast uint64             // last index of the log before
	truncate raftlog.Truncation // zero: no entries are deleted
	sync     bool               // responses wait for the disk
	install  *incomingSnapshot  // replace the range by a snapshot, first
	// These are sent when the job is done.
	remote []outMessage
	local  []*raftpb.Message
}

// LastIndex implements early.Write.
func (a appendJob) LastIndex() uint64 {
	if len(a.entries) == 0 {
		return 0
	}
	return a.entries[len(a.entries)-1].GetIndex()
}

func (a *appendJob) bytes() int64 { return entriesBytes(a.entries) + 64 }

func entriesBytes(entries []*raftpb.Entry) (bytes int64) {
	for _, e := range entries {
		bytes += raftlog.EntryBytes(e)
	}
	return bytes
}

// logWriter is the goroutine that writes the logs of all groups. It writes all waiting jobs as one batch with
// one sync.
type logWriter struct {
	host    *Host
	backlog atomic.Int64   // bytes of mu.jobs and of the batch being written
	writing activity       // a batch on its way to the disk
	budget  raftlog.Budget // of all logs that it writes
	mu      struct {
		sync.Mutex
		jobs    []appendJob
		blocked map[*appender][]appendJob // jobs behind a snapshot that is being installed
		closed  bool
	}
	work sync.Cond // mu.jobs is not empty, or mu.closed
	out  *outbox   // belongs to the goroutine
	idle []appendJob
}

func newLogWriter(h *Host) *logWriter {
	w := &logWriter{host: h, out: newOutbox(h)}
	w.work.L = &w.mu.Mutex
	w.mu.blocked = make(map[*appender][]appendJob)
	return w
}

func (w *logWriter) add(a appendJob) {
	w.backlog.Add(a.bytes())
	w.mu.Lock()
	w.mu.jobs = append(w.mu.jobs, a)
	first := len(w.mu.jobs) == 1
	w.mu.Unlock()
	if first {
		w.work.Signal()
	}
}

func (w *logWriter) close() {
	w.mu.Lock()
	w.mu.closed = true
	w.mu.Unlock()
	w.work.Signal()
}

// run is the loop of the goroutine. It ends when the writer is closed and no jobs wait.
func (w *logWriter) run() {
	for {
		jobs, ok := w.next()
		if !ok {
			return
		}
		size := w.write(jobs)
		pace.Pause(context.Background(), w.host.pace.Linger(), len(jobs), int(size), nil)
		clear(jobs)
		w.idle = jobs[:0]
	}
}

// next waits for jobs and takes them in order, up to the size of a batch or to a snapshot. A snapshot has to
// wait until earlier jobs of its group are written. ok is false after the last job.
func (w *logWriter) next() (jobs []appendJob, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.mu.jobs) == 0 && !w.mu.closed {
		w.work.Wait()
	}
	w.mu.Unlock()
	runtime.Gosched() // lets other goroutines add their jobs first, because a sync costs more than any job
	w.mu.Lock()
	jobs = w.idle[:0]
	var size int64
	taken := 0
	for i := range w.mu.jobs {
		a := &w.mu.jobs[i]
		if size > batchBytesMax {
			break
		}
		taken++
		if b, ok := w.mu.blocked[a.from]; ok {
			w.mu.blocked[a.from] = append(b, *a)
			continue
		}
		if a.install != nil {
			w.mu.blocked[a.from] = nil
		}
		size += a.bytes()
		jobs = append(jobs, *a)
	}
	rest := copy(w.mu.jobs, w.mu.jobs[taken:])
	clear(w.mu.jobs[rest:])
	w.mu.jobs = w.mu.jobs[:rest]
	return jobs, taken > 0 || !w.mu.closed
}

// write writes jobs in one batch, commits it and sends the responses. It returns the batch's size.
func (w *logWriter) write(jobs []appendJob) (size int64) {
	jobs = slices.DeleteFunc(jobs, w.refuse)
	if len(jobs) == 0 {
		return 0
	}
	w.trace(rafttrace.BeforeAppend, jobs)
	m := w.host.metrics
	b := w.host.cfg.Engine.NewBatch()
	defer b.Close()
	// The jobs are sorted by key, because the engine then finds each position near the last one.
	slices.SortStableFunc(jobs, func(a, b appendJob) int { return cmp.Compare(a.from.members.r, b.from.members.r) })
	sync, entries := false, 0
	for i := range jobs {
		a := &jobs[i]
		size += a.bytes()
		if a.install != nil {
			continue
		}
		sync = sync || a.sync
		entries += len(a.entries)
		r := a.from.members.r
		if a.hard != nil {
			b.SetHardState(r, a.hard)
		}
		if check := w.host.cfg.OnLogWrite; check != nil {
			check(r, a.entries)
		}
		b.Append(r, a.entries, a.prevLast)
		if a.truncate != (raftlog.Truncation{}) {
			b.Truncate(r, a.truncate.From, a.truncate.To)
		}
	}
	start := time.Now()
	w.writing.begin(w.host)
	err := b.Commit(sync)
	w.writing.end()
	if sync && err == nil {
		m.syncSeconds.Observe(time.Since(start).Seconds())
		m.syncGroups.Observe(float64(len(jobs)))
		m.syncEntries.Observe(float64(entries))
	}
	w.tell(jobs, err)
	w.backlog.Add(-size)
	return size
}

// refuse fails a job that follows a missing snapshot.
func (w *logWriter) refuse(a appendJob) bool {
	if !a.from.lost.Load() {
		return false
	}
	w.backlog.Add(-a.bytes())
	a.from.inbox.complete(completion{err: errLost})
	return true
}

// tell delivers the responses: first to other nodes, which wait for them, then to this node's groups.
func (w *logWriter) tell(jobs []appendJob, err error) {
	if err == nil {
		w.trace(rafttrace.AfterSync, jobs)
		for i := range jobs {
			for _, p := range jobs[i].remote {
				w.out.add(p)
			}
		}
		w.out.flush()
		w.trace(rafttrace.AfterAck, jobs)
	}
	for i := range jobs {
		a := &jobs[i]
		if a.install != nil && err == nil {
			a.install.install(a.hard) // completes the job when done
			continue
		}
		a.from.inbox.complete(completion{responses: a.local, err: err})
	}
}

// unblock releases a group's appends that had to wait for the installation of a snapshot.
func (w *logWriter) unblock(a *appender) {
	w.mu.Lock()
	held := w.mu.blocked[a]
	delete(w.mu.blocked, a)
	w.mu.jobs = append(held[:len(held):len(held)], w.mu.jobs...)
	w.mu.Unlock()
	w.work.Signal()
}

// SyncLatency returns the median duration of recent syncs of the Raft log, or 0 if there were too few. Any
// goroutine may call it.
func (h *Host) SyncLatency() time.Duration { return h.cfg.Engine.IO.Latency().Sync }
