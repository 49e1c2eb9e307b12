package admincmd

import (
	"context"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// upgradeLocked adds to a plan how far an upgrade is.
func (f *fakeCluster) upgradeLocked(p *pontoonpb.PlanReply) {
	for i, n := range p.Nodes {
		if f.upgrade == "old" && i == len(p.Nodes)-1 {
			n.Version = ""
		}
		if f.upgrade == "follower" { // only the first node is upgraded, and the leader sees nothing unfinished
			n.Node.DiskId, n.Node.Features = 1, catalog.Features()[:len(catalog.Features())-min(i, 1)]
		}
	}
	switch f.upgrade {
	case "old":
		p.Unfinished, p.UnfinishedWhy = []string{
			"flying",
		}, "node n4 runs an earlier release: upgrade it first"
	case "unfinished":
		p.Unfinished = []string{"flying", "talking"}
	}
}

func (f *fakeCluster) FinishUpgrade(context.Context, *pontoonpb.FinishUpgrade) (*pontoonpb.Recorded, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.upgrade = ""
	return &pontoonpb.Recorded{}, nil
}
