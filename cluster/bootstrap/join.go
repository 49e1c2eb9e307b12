package bootstrap

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// joinTimeout is how long a new node tries to join. There is no limit if all nodes have the same flags, because the
// cluster may not be bootstrapped yet.
const joinTimeout = 30 * time.Second

// Join gets an identity from any node of an existing cluster. The caller saves it.
func Join(ctx context.Context, c *Config) (Identity, error) {
	var logged time.Time
	if c.SameForAll {
		logged = time.Now() // the other nodes are probably starting too
	} else {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, joinTimeout)
		defer cancel()
	}
	req := &pontoonpb.IntroduceRequest{Name: c.Name, PeerUrls: c.memberURLs(), Add: len(c.Join) > 0}
	req.Declared = slices.ContainsFunc(c.InitialCluster, func(m Member) bool { return m.Name == c.Name })
	addrs := slices.Clone(c.Join)
	for _, m := range c.InitialCluster {
		if m.Name != c.ListedName {
			addrs = append(addrs, m.PeerURLs...)
		}
	}
	if len(addrs) == 0 {
		return Identity{}, c.nobodyToJoin()
	}
	// A rejected handshake often shows only as a broken pipe, so the last TLS error is kept separately.
	var last, lastTLS error
	for {
		for _, e := range c.Dialer.endpoints(ctx, addrs) {
			attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
			r := c.Dialer.ask(attempt, e, req)
			cancel()
			err := r.err
			if err == nil {
				return joinedIdentity(c, r.intro)
			}
			last = fmt.Errorf("%s: %s", e.addr, rejection.Text(err))
			if rejection.TLSFailed(err) {
				lastTLS = last
			}
			if Permanent(err) && c.SameForAll {
				return Identity{}, c.AlreadyBootstrapped(Identity{}, err)
			}
			switch status.Code(err) {
			case codes.FailedPrecondition, codes.NotFound, codes.PermissionDenied, codes.AlreadyExists:
				return Identity{}, last
			}
		}
		if time.Since(logged) >= LogInterval {
			logged = time.Now()
			c.Logger.Warn("waiting for a cluster member to accept the join request", zap.Error(last))
		}
		if !clock.Sleep(ctx, 500*time.Millisecond) {
			err := flagerr.Invalid("join", "failed to join the cluster: %v", cmp.Or(lastTLS, last))
			if lastTLS != nil {
				return Identity{}, err.Fix("use a node's certificate; the log of the other node says why it was rejected")
			}
			return Identity{}, err.Fix("use the peer address of a running node")
		}
	}
}

func joinedIdentity(c *Config, m *pontoonpb.Introduction) (Identity, error) {
	id := Identity{
		ClusterID: m.GetClusterId() ^ m.GetLayout(), Layout: m.GetLayout(), Node: ids.NodeID(m.GetNode()),
		Name: c.Name, DiskID: RandomID(), Advertised: c.PeerURLs, Joined: true,
	}
	for _, r := range m.GetNodes() {
		id.Members = append(id.Members, Member{ID: ids.NodeID(r.GetId()), Name: r.GetName(), PeerURLs: r.GetPeerUrls()})
		if r.GetId() == m.GetNode() {
			id.AddedAsVoter = !ids.IsLearner(r.GetLabels()) && r.GetLabels()[ids.JoinedLabel] == ""
		}
	}
	id.AwaitsRepairs = !id.AddedAsVoter
	for _, p := range m.GetPlacement() {
		id.Placement = append(id.Placement, ids.NodeID(p))
	}
	if list := m.GetMemberList(); len(list) > 0 {
		if err := json.Unmarshal(list, &id.List); err != nil {
			return id, fmt.Errorf("failed to decode the cluster's member list: %w", err)
		}
	}
	return id, nil
}

// memberURLs returns the peer URLs under which the cluster may know a joining node. As in etcd, `member add` may have
// been given the host name in the node's SRV record or --initial-cluster entry, while the node advertises its IP address.
func (c *Config) memberURLs() []string {
	urls := slices.Clone(c.PeerURLs)
	if len(c.Join) > 0 { // the node is added with these URLs if it is not a member yet
		return urls
	}
	for _, m := range c.InitialCluster {
		for _, u := range m.PeerURLs {
			if m.Name == c.ListedName && !slices.Contains(urls, u) {
				urls = append(urls, u)
			}
		}
	}
	return urls
}

func (c *Config) nobodyToJoin() error {
	if c.DiscoverySRV != "" {
		return fmt.Errorf("failed to join the cluster: the SRV records of %s name only this node; "+
			"publish an SRV record for each member", c.DiscoverySRV)
	}
	return flagerr.Invalid("initial-cluster", "lists no other member, but --initial-cluster-state is existing").
		Fix("use the list that `etcdctl member add` prints, or --join")
}

// Replaced reports whether the cluster of id expects a new member at this node's peer URLs. stillMember is set if a
// peer responds that the member with these URLs has data. Both are false if no peer can tell.
func Replaced(ctx context.Context, c *Config, id Identity) (replaced, stillMember bool) {
	req := &pontoonpb.IntroduceRequest{Name: c.Name, PeerUrls: c.memberURLs()}
	for _, m := range c.InitialCluster {
		if m.Name == c.ListedName || len(m.PeerURLs) == 0 {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, RequestTimeout)
		added, err := c.Dialer.Introduce(attempt, m.PeerURLs[0], req)
		cancel()
		if err == nil {
			return ids.NodeID(added.GetNode()) != id.Node && added.GetClusterId() == id.WireID(), false
		}
		if Permanent(err) {
			return false, true
		}
	}
	return false, false
}
