package sim

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// swarmToken is the --initial-cluster-token of the runs with stray joins. The nodes that they add have it too.
const swarmToken = "swarm"

// joinAsStray asks to join with another cluster's token. No fault may make a member admit it.
func (r *swarmRun) joinAsStray(ctx context.Context, n *Node, _ *rand.Rand) {
	const url = "http://stray:2380"
	req := &pontoonpb.IntroduceRequest{Add: true, Name: "stray", PeerUrls: []string{url}, Token: "another"}
	if resp, err := n.introduce(ctx, req); err == nil {
		r.errorf("node %d admits a node with another token: %v", n.index, resp)
	}
	list, _ := pb.NewClusterClient(r.at(n)).MemberList(ctx, &pb.MemberListRequest{})
	for _, m := range list.GetMembers() {
		if slices.Contains(m.PeerURLs, url) {
			r.errorf("a refused node has become a member: %v", m)
		}
	}
}
