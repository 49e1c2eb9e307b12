package audit

import (
	"sync"

	"github.com/pontoon-kv/pontoon/internal/tasks"
)

const (
	// ringBytes limits the records that wait for the writer. At 100,000 puts a second, it bridges more than a second in
	// which the disk does not respond.
	ringBytes = 32 << 20
	// adminRingBytes is additional room that only root's changes can use. Operators have as much again.
	adminRingBytes = 4 << 20
	// entryOverhead is what an entry takes besides its text.
	entryOverhead = 64
)

// class decides which room a record may use, and where it is written.
type class uint8

const (
	traffic class = iota
	// refusal records may fill only half of the ring, because anyone can repeat a denied call at any rate.
	refusal
	// rootChange and operatorChange are the administrative records. Each is also written to its own series of files.
	rootChange
	operatorChange
)

// entry is a record on its way to the writer.
type entry struct {
	lines []byte
	class class
	by    caller // of a refusal
}

// ring queues records for the writer.
type ring struct {
	filled chan struct{} // signaled when the ring stops being empty
	urgent chan struct{} // signaled by an administrative record

	mu            sync.Mutex
	entries       []entry // guarded by mu
	bytes         int     // guarded by mu: of all but administrative records
	rootBytes     int     // guarded by mu
	operatorBytes int     // guarded by mu
}

func newRing() *ring {
	return &ring{filled: make(chan struct{}, 1), urgent: make(chan struct{}, 1)}
}

// push adds a record, and reports whether there was room for it.
func (r *ring) push(e entry) bool {
	used, limit := &r.bytes, ringBytes
	switch e.class {
	case refusal:
		limit = ringBytes / 2
	case rootChange:
		used, limit = &r.rootBytes, adminRingBytes
	case operatorChange:
		used, limit = &r.operatorBytes, adminRingBytes
	}
	size := len(e.lines) + entryOverhead

	r.mu.Lock()
	defer r.mu.Unlock()
	if *used+size > limit {
		return false
	}
	*used += size
	r.entries = append(r.entries, e)
	if len(r.entries) == 1 {
		tasks.Signal(r.filled)
	}
	if e.class == rootChange || e.class == operatorChange {
		tasks.Signal(r.urgent)
	}
	return true
}

// drain removes and returns all records. The ring continues in the memory of spent, which an earlier call has returned.
func (r *ring) drain(spent []entry) []entry {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := r.entries
	r.entries = spent[:0]
	r.bytes, r.rootBytes, r.operatorBytes = 0, 0, 0
	return all
}
