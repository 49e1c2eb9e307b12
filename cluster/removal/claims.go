// Package removal decides what a node does when peers reject it as removed.
//
// A peer's word is only a claim. If an operator recovers one side of a network partition, that side considers the
// other one removed, although the other one may have the quorum and acknowledged writes. So the node asks the
// placement group:
//
//	its quorum lists the node        the cluster has split: reject the peer, raise an alarm, keep serving
//	its quorum has removed the node  the node is removed
//	no quorum responds, and
//	  a member has the removal from this node's own placement group  the node is removed
//	  the voters that reject the node leave no quorum                the node is fenced: nothing is stored
//	  the other voters could still form a quorum                     wait for them
package removal

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// claimFor is how long a claim is valid. The transport reports a repeated rejection once a minute.
	claimFor = 3 * time.Minute
	// sightingFor is how long a lost node counts as running after it last tried to connect.
	sightingFor = 30 * time.Second
)

// Claims has the recent claims that this node was removed, and the sightings of nodes that it has fenced. The
// zero value is empty. Its methods may be called concurrently, and do not block.
type Claims struct {
	some    atomic.Bool // by is not empty; checked for every message
	mu      sync.Mutex
	by      map[ids.NodeID]*Claim    // guarded by mu
	sighted map[ids.NodeID]time.Time // guarded by mu
	twins   []string                 // guarded by mu
}

// Claim is one peer's claim.
type Claim struct {
	By ids.NodeID
	// Fence says that the claim comes from a range recovery, and not from the peer's catalog.
	Fence bool
	// Committed says that the peer's catalog is that of this node's own placement group: no recovery separates them.
	Committed bool
	// Refuted says that this node's quorum has listed the node since the claim was first made.
	Refuted     bool
	Since, last time.Time
}

// Add records a claim.
func (cs *Claims) Add(by ids.NodeID, fence, committed bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.expireLocked()
	if cs.by == nil {
		cs.by = map[ids.NodeID]*Claim{}
	}
	if cs.by[by] == nil {
		cs.by[by] = &Claim{By: by, Since: time.Now()}
	}
	cs.some.Store(true)
	c := cs.by[by]
	c.Fence, c.Committed, c.last = c.Fence || fence, committed, time.Now()
}

func (cs *Claims) expireLocked() {
	maps.DeleteFunc(cs.by, func(_ ids.NodeID, c *Claim) bool { return time.Since(c.last) > claimFor })
	cs.some.Store(len(cs.by) > 0)
	maps.DeleteFunc(cs.sighted, func(_ ids.NodeID, last time.Time) bool { return time.Since(last) > sightingFor })
}

// All returns the valid claims, ordered by node.
func (cs *Claims) All() (out []Claim) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.expireLocked()
	for _, id := range slices.Sorted(maps.Keys(cs.by)) {
		out = append(out, *cs.by[id])
	}
	return out
}

// Refute records that the quorum has listed this node after a peer made its claim.
func (cs *Claims) Refute(by ids.NodeID) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c := cs.by[by]; c != nil {
		c.Refuted = true
	}
}

// Refuted reports whether a peer has a valid claim that the quorum contradicts.
func (cs *Claims) Refuted(by ids.NodeID) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.expireLocked()
	return cs.by[by] != nil && cs.by[by].Refuted
}

// Separated reports whether a peer has fenced this node, or has a claim that the quorum contradicts.
func (cs *Claims) Separated(by ids.NodeID) bool {
	if !cs.some.Load() {
		return false
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.expireLocked()
	c := cs.by[by]
	return c != nil && (c.Fence || c.Refuted)
}

// Sight records that a fenced node is running, and reports whether that is news.
func (cs *Claims) Sight(node ids.NodeID) (news bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.expireLocked()
	if cs.sighted == nil {
		cs.sighted = map[ids.NodeID]time.Time{}
	}
	news = cs.sighted[node].IsZero()
	cs.sighted[node] = time.Now()
	return news
}

// Sighted returns the fenced nodes that are running.
func (cs *Claims) Sighted() []ids.NodeID {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.expireLocked()
	return slices.Sorted(maps.Keys(cs.sighted))
}

// SetTwins records the addresses at which a second cluster with this one's identity responds.
func (cs *Claims) SetTwins(addrs []string) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.twins = addrs
}

func (cs *Claims) twinAddrs() []string {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.twins
}

// Committed reports whether a claim shows a removal by this node's own placement group.
func Committed(claims []Claim) bool {
	return slices.ContainsFunc(claims, func(c Claim) bool { return c.Committed && !c.Fence && !c.Refuted })
}

// NoQuorum reports whether the placement voters that make no claim are too few for a quorum.
func NoQuorum(claims []Claim, voters []ids.NodeID) bool {
	left := len(voters)
	for _, c := range claims {
		if slices.Contains(voters, c.By) {
			left--
		}
	}
	return left <= len(voters)/2
}
