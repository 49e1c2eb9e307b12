package node

import (
	"context"

	"github.com/pontoon-kv/pontoon/cluster/kube"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const unpublishedHeader = "pontoon-publishing-disabled"

// newPublisher returns nil unless the node publishes the members. A node that cannot do so still serves.
func newPublisher(n *Node) *kube.Publisher {
	if n.cfg.PublishMembers == "" {
		return nil
	}
	p := kube.NewPublisher(kube.InCluster(kube.AccountDir), n.cfg.PublishMembers, n.client)
	n.problems.WatchError(p.Err, problem.MembersUnpublished,
		"failed to tell Kubernetes which pods hold replicas, which can block joins and scale-in")
	return p
}

// publishedPeers implements bootstrap.Config.Published.
func (c *Config) publishedPeers(ctx context.Context) ([]string, error) {
	if c.PublishMembers == "" {
		return nil, nil
	}
	return kube.InCluster(kube.AccountDir).PublishedPeers(ctx, c.PublishMembers)
}

func runPublisher(ctx context.Context, n *Node) {
	if n.publisher != nil {
		n.publisher.Run(ctx, func() bool { return n.client.Leader() == n.id.Node })
	}
}

// joinContext passes on whether the chart has disabled publishing. The members may be unable to find that out, and no
// rollout restarts them while this pod waits.
func joinContext(ctx context.Context) context.Context {
	if kube.Disabled() {
		return metadata.AppendToOutgoingContext(ctx, unpublishedHeader, "true")
	}
	return ctx
}

// announce has Kubernetes protect the pod of a node that is about to be added.
func announce(ctx context.Context, n *Node, peerURLs []string) error {
	if n.publisher == nil {
		return nil
	}
	disabled := len(metadata.ValueFromIncomingContext(ctx, unpublishedHeader)) > 0
	if err := n.publisher.Announce(ctx, peerURLs, disabled); err != nil {
		return status.Errorf(codes.Unavailable, "pontoon: failed to tell Kubernetes about the new node: %v; see pontoon cluster status", err)
	}
	return nil
}
