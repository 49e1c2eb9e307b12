package multiraft

import (
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A node that skips a split, because it catches up on the parent range by a later snapshot, is a voter of the
// new range but has no replica of it. If the leader fails before it sends one, the others may need that vote
// to elect a successor. So a candidate sends the snapshot instead, as a seed:
//
//	candidate                      node without the replica
//	  │── pre-vote ─────────────────►│
//	  │◄─ noteAbsent ────────────────│ after an election timeout
//	  │── snapshot of applied state ►│ creates the replica, which has not voted
//	  │── pre-vote, vote ───────────►│ an ordinary election
//
// Applied state is committed, so the result is a follower that lags behind. That is safe only for a replica
// that has never voted or acknowledged an entry. So a seed never replaces a replica, and raft never sees it.
// Only replicas vote, which keeps the term and vote in one place, where every release finds them.

// isSeed reports whether the snapshot comes from a candidate. Releases without seeds reject such a header.
func (h *snapshotHeader) isSeed() bool { return h.from == 0 }

// seed queues a seed for a voter that has no replica, unless one is pending. If it fails, the next pre-vote
// causes another.
func (g *Group) seed(to ids.ReplicaID) {
	node, ok := g.desc.Load().NodeOf(to)
	if !ok || g.role() != Candidate {
		return
	}
	s, job := g.host.sender, snapshotJob{group: g, to: to, node: node, seed: true}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mu.seeds[job] && len(s.mu.jobs) < sendQueueMax {
		s.mu.seeds[job] = true
		s.mu.jobs = append(s.mu.jobs, job)
		s.work.Signal()
	}
}

func (s *snapshotSender) seedDone(job snapshotJob) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.seeds, job)
}

// checkSeed rejects a seed if this node has or had its replica. It asks the engine, because a replica that
// is not running has voted all the same. A removal replaces the state by the tombstone atomically, so the
// state is read first.
func (im *snapshotImport) checkSeed() error {
	if !im.header.isSeed() {
		return nil
	}
	engine, r := im.host.cfg.Engine, im.header.state.Descriptor.ID
	switch _, exists, err := engine.Range(r); {
	case err != nil:
		return err
	case exists:
		return errors.New("the replica exists, so it accepts snapshots only from a leader")
	}
	gone, err := engine.Tombstone(r)
	if err == nil && gone >= im.header.to {
		err = fmt.Errorf("replica %d was removed from this node", im.header.to)
	}
	return err
}
