package bootstrap

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// CheckForce refuses --force-new-cluster for a member whose cluster has quorum, or would have it if the member started without the
// flag. members is the member's stored list. A copy of its disk at another peer URL, as in a drill, contacts no other node.
func (c *Config) CheckForce(ctx context.Context, id Identity, members *memberlist.List) error {
	ownURLs := slices.Concat(members.Node(id.Node).PeerURLs, id.Advertised)
	if c.Dialer.NoAddresses || !membership.SharesURL(c.PeerURLs, ownURLs) {
		return nil
	}
	others := slices.DeleteFunc(members.Members(), func(m placement.NodeInfo) bool { return m.ID == id.Node })
	// Only a node that knows the member rejects another disk for it. That needs no quorum.
	withOtherDisk := &pontoonpb.IntroduceRequest{Member: uint64(id.Node), Disk: RandomID()}
	running := c.Dialer.respondents(ctx, others, withOtherDisk, Permanent)
	if len(running) == 0 || !c.haveQuorum(ctx, id.Node, running, members.Voters) {
		return ctx.Err()
	}
	var names []string
	for _, m := range running {
		names = append(names, cmp.Or(m.Name, m.ID.String()))
	}
	return flagerr.Invalid("force-new-cluster", "the cluster has not lost quorum: other nodes are running (%s), so nothing was changed",
		strings.Join(names, ", ")).
		Fix("remove the flag to rejoin them; to drop them anyway, stop them first; " +
			"for a drill on a copy, use another --initial-advertise-peer-urls")
}

// haveQuorum reports whether some running nodes and this one have a quorum of the placement group.
func (c *Config) haveQuorum(ctx context.Context, self ids.NodeID, running []placement.NodeInfo, voters []ids.NodeID) bool {
	votes := 0
	for _, voter := range voters {
		isRunning := slices.ContainsFunc(running, func(m placement.NodeInfo) bool { return m.ID == voter })
		if isRunning || voter == self {
			votes++
		}
	}
	if votes > len(voters)/2 {
		return true
	}
	// The voters may have changed while this node was down. Without a disk, the request succeeds only with quorum.
	succeeded := func(err error) bool { return err == nil }
	return len(c.Dialer.respondents(ctx, running, &pontoonpb.IntroduceRequest{Member: uint64(self)}, succeeded)) > 0
}

// respondents sends a request to some nodes, and returns those whose result is accepted.
func (d Dialer) respondents(
	ctx context.Context, nodes []placement.NodeInfo, req *pontoonpb.IntroduceRequest, accept func(error) bool,
) (out []placement.NodeInfo) {
	results := concurrently(nodes, func(m placement.NodeInfo) []response { return d.askAll(ctx, d.endpoints(ctx, m.PeerURLs), req) })
	for i, responses := range results {
		if slices.ContainsFunc(responses, func(r response) bool { return accept(r.err) }) {
			out = append(out, nodes[i])
		}
	}
	return out
}
