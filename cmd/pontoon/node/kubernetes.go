package node

import (
	"context"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/kube"
	"github.com/pontoon-kv/pontoon/internal/problem"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const kindUnpublished = "members-unpublished"

var unpublished = problem.Problem{
	Kind: kindUnpublished, Warning: true,
	Text:   "failed to tell Kubernetes which pods hold replicas, which can block drains and scaling",
	Remedy: "let the pods reach the Kubernetes API, or set the chart's value publishMembers.enabled to false",
}

// newPublisher returns nil unless the node publishes the members. A node that cannot do so still serves.
func newPublisher(n *Node) *kube.Publisher {
	if n.cfg.PublishMembers == "" {
		return nil
	}
	api, err := kube.InCluster(kube.AccountDir)
	if err != nil {
		n.problems.WatchError(func() error { return err }, unpublished)
		return nil
	}
	return &kube.Publisher{API: api, Name: n.cfg.PublishMembers, Catalog: n.client}
}

func runPublisher(ctx context.Context, n *Node) {
	if n.publisher == nil {
		return
	}
	var failures problem.Recurring
	n.problems.WatchError(failures.Err, unpublished)
	n.publisher.Run(ctx, func() bool { return n.client.Leader() == n.id.Node }, func(err error) {
		if n.client.Served() { // a lack of quorum is reported anyway, and has another remedy
			failures.Note(err)
		}
	})
}

// announce has Kubernetes protect the pod of a node that is about to be added.
func announce(ctx context.Context, n *Node, peerURLs []string) error {
	if n.publisher == nil {
		return nil
	}
	if err := n.publisher.Announce(ctx, peerURLs); err != nil {
		return status.Errorf(codes.Unavailable, "pontoon: failed to tell Kubernetes about the new node: %v; see pontoon cluster status", err)
	}
	return nil
}
