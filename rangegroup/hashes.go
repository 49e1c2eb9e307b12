package rangegroup

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// checksKept is how many hashes a replica keeps. The node that asked for a check fetches its hashes at once.
	checksKept = 4
	// hashAbandonAfter is how long a hash continues while nobody waits for it. It bridges the gap between two polls,
	// even if one is lost.
	hashAbandonAfter = 10 * time.Second
)

var (
	errHashAbandoned  = errors.New("the check was canceled, because nobody waited for it")
	errHashSuperseded = errors.New("the check was canceled in favor of a newer one")
)

// checks are the hashes of a replica. They are computed one at a time, in the order of the log.
type checks struct {
	read atomic.Uint64 // chunks that all hashes have read

	mu     sync.Mutex
	hashes []*hashed // guarded by mu: the newest last
}

// hashed is one hash. sum and err are set before taken is closed.
type hashed struct {
	index      uint64
	generation ids.Generation
	slowly     bool
	after      <-chan struct{} // taken of the previous hash; nil if there was none

	// superseded ends when supersede is called.
	superseded context.Context
	supersede  context.CancelFunc

	taken chan struct{}
	sum   uint64
	err   error

	// Guarded by checks.mu.
	waiters int
	wanted  time.Time // when somebody last showed interest
}

// expect registers the hash for an index as pending. It is called before a reader can see that the entry is applied, so
// that Hash finds something to wait for. A check that somebody waits for supersedes those in the background, which take
// ten times as long.
func (c *checks) expect(index uint64, generation ids.Generation, slowly bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := &hashed{index: index, generation: generation, slowly: slowly, taken: make(chan struct{}), wanted: time.Now()}
	h.superseded, h.supersede = context.WithCancel(context.Background())
	for _, old := range c.hashes {
		h.after = old.taken
		if old.slowly && !slowly {
			old.supersede()
		}
	}
	if len(c.hashes) == checksKept {
		c.hashes[0].supersede()
		c.hashes = slices.Delete(c.hashes, 0, 1)
	}
	c.hashes = append(c.hashes, h)
}

func (c *checks) at(index uint64) *hashed {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, h := range slices.Backward(c.hashes) {
		if h.index == index {
			return h
		}
	}
	return nil
}

// join returns the index of an unfinished hash that can serve another check of a generation, or 0.
func (c *checks) join(generation ids.Generation, slowly bool) (index uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.hashes) == 0 {
		return 0
	}
	h := c.hashes[len(c.hashes)-1]
	select {
	case <-h.taken:
		return 0
	default:
	}
	if h.generation != generation || h.slowly && !slowly || h.unwantedLocked() != nil {
		return 0
	}
	h.wanted = time.Now()
	return h.index
}

// wait waits until a hash is taken, and keeps it running meanwhile. It fails only if ctx ends.
func (c *checks) wait(ctx context.Context, h *hashed) error {
	c.addWaiters(h, 1)
	defer c.addWaiters(h, -1)
	select {
	case <-h.taken:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *checks) addWaiters(h *hashed, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h.waiters, h.wanted = h.waiters+n, time.Now()
}

// pause paces a hash after a chunk, and fails if the hash is no longer wanted. The next hash waits for this one, so the
// pause ends as soon as this one is superseded.
func (c *checks) pause(ctx context.Context, h *hashed, job *diskio.Job) error {
	c.read.Add(1)
	if err := c.unwanted(h); err != nil {
		return err
	}
	ctx, interrupt := context.WithCancelCause(ctx)
	defer interrupt(nil)
	stop := context.AfterFunc(h.superseded, func() { interrupt(errHashSuperseded) })
	defer stop()
	return job.Pace(ctx, hashChunkBytes)
}

// unwanted returns the reason to cancel a hash, or nil.
func (c *checks) unwanted(h *hashed) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return h.unwantedLocked()
}

func (h *hashed) unwantedLocked() error {
	switch {
	case h.superseded.Err() != nil:
		return errHashSuperseded
	case h.waiters == 0 && time.Since(h.wanted) > hashAbandonAfter:
		return errHashAbandoned
	}
	return nil
}
