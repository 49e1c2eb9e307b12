package bootstrap

import (
	"maps"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// PendingRaftMessages holds the messages that arrive before this node may vote. Dropping them would cost a new
// cluster its first election. The zero value holds nothing back.
type PendingRaftMessages struct {
	mu      sync.Mutex
	holding bool    // guarded by mu
	frames  []frame // guarded by mu
}

type frame struct {
	from ids.NodeID
	msgs []*pontoonpb.RaftMessage
}

// framesMax limits the held frames. The oldest are dropped first; Raft sends them again.
const framesMax = 256

// Hold makes Add keep messages until Release.
func (p *PendingRaftMessages) Hold() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.holding = true
}

// Holding reports whether the node may not take part in Raft yet.
func (p *PendingRaftMessages) Holding() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.holding
}

// Add keeps the messages of a frame. If it returns false, the caller must deliver them.
func (p *PendingRaftMessages) Add(from ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.holding {
		if len(p.frames) == framesMax {
			p.frames = slices.Delete(p.frames, 0, 1)
		}
		p.frames = append(p.frames, frame{from, msgs})
	}
	return p.holding
}

// Release delivers the held messages, and lets later ones through.
func (p *PendingRaftMessages) Release(deliver func(ids.NodeID, []*pontoonpb.RaftMessage)) {
	p.mu.Lock()
	frames := p.frames
	p.holding, p.frames = false, nil
	p.mu.Unlock()
	for _, f := range frames {
		deliver(f.from, f.msgs)
	}
}

// Rejections has each peer's latest rejection of this node's connections. The zero value is empty.
type Rejections struct {
	mu sync.Mutex
	by map[ids.NodeID]error // guarded by mu
}

// Record stores a rejection, and returns the number of peers whose latest rejection has the same reason.
func (r *Rejections) Record(by ids.NodeID, reason error) (alike int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.by == nil {
		r.by = make(map[ids.NodeID]error)
	}
	r.by[by] = reason
	for _, other := range r.by {
		if rejection.Of(other).GetReason() == rejection.Of(reason).GetReason() {
			alike++
		}
	}
	return alike
}

func (r *Rejections) forget(by ids.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.by, by)
}

func (r *Rejections) all() map[ids.NodeID]error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.by)
}
