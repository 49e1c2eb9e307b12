package rangegroup

import (
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// CanVouch reports whether a vouch from a follower of this range would be enough to complete the sequencer's proof.
func (o owner) CanVouch(p *vouch.Proof) bool { return (*o.r.group.Load()).CanVouch(stampOf(p)) }

// ProposeEarly replicates an entry while the sequencer's proof for its revisions is still pending. The Raft group
// itself awaits the proof, because the pipeline may stop before it ends.
func (o owner) ProposeEarly(data []byte, p *vouch.Proof) (uint64, error) {
	return (*o.r.group.Load()).ProposeEarly(data, stampOf(p), p.Then)
}

func stampOf(p *vouch.Proof) multiraft.Stamp {
	s := multiraft.Stamp{Term: p.Authority().Term}
	for _, v := range p.Completers() {
		s.Voters = append(s.Voters, ids.ReplicaDesc{Node: v.Node, Replica: v.Replica})
	}
	return s
}
