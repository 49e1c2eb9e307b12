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

// refusalGrace is how long a node that one member has refused keeps trying the addresses that have not responded.
// Members differ while a new token is rolled out, and the one that would consent may be restarting.
const refusalGrace = 10 * time.Second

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
	j := newJoiner(c)
	if len(j.addrs) == 0 {
		return Identity{}, c.nobodyToJoin()
	}
	for {
		intro, err := j.round(ctx)
		if err != nil {
			return Identity{}, err
		}
		if intro != nil {
			return joinedIdentity(c, intro)
		}
		if time.Since(logged) >= LogInterval {
			logged = time.Now()
			c.Logger.Warn("waiting for a cluster member to accept the join request", zap.Error(cmp.Or(j.refusal, j.last)))
		}
		if !clock.Sleep(ctx, 500*time.Millisecond) {
			return Identity{}, j.timedOut()
		}
	}
}

// joiner has the state of Join between its rounds of requests.
type joiner struct {
	cfg   *Config
	req   *pontoonpb.IntroduceRequest
	addrs []string

	// A rejected handshake often shows only as a broken pipe, so the last TLS error is kept separately.
	last, lastTLS error

	refusal   error // the first one
	refusedAt time.Time
	refusedBy map[string]bool // they are not asked again, because each refusal is audited
}

func newJoiner(c *Config) *joiner {
	req := &pontoonpb.IntroduceRequest{
		Name: c.Name, PeerUrls: c.memberURLs(), Add: len(c.Join) > 0, Token: cmp.Or(c.Token, DefaultToken),
	}
	req.Declared = slices.ContainsFunc(c.InitialCluster, func(m Member) bool { return m.Name == c.Name })
	addrs := slices.Clone(c.Join)
	for _, m := range c.InitialCluster {
		if m.Name != c.ListedName {
			addrs = append(addrs, m.PeerURLs...)
		}
	}
	return &joiner{cfg: c, req: req, addrs: addrs, refusedBy: map[string]bool{}}
}

// round asks the endpoints in turn, until one introduces this node. An error is final. If both results are nil, another
// round may succeed.
func (j *joiner) round(ctx context.Context) (*pontoonpb.Introduction, error) {
	c := j.cfg
	undecided := false // an endpoint may yet consent
	for _, e := range c.Dialer.endpoints(ctx, j.addrs) {
		if j.refusedBy[e.target] {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		r := c.Dialer.ask(attempt, e, j.req)
		cancel()
		if r.err == nil {
			return r.intro, nil
		}
		j.last = fmt.Errorf("%s: %s", e.addr, rejection.Text(r.err))
		if rejection.TLSFailed(r.err) {
			j.lastTLS = j.last
		}
		switch {
		case isRefusal(r.err):
			j.refusedBy[e.target] = true
			if j.refusal == nil {
				j.refusal, j.refusedAt = j.last, time.Now()
			}
		case Permanent(r.err) && c.SameForAll:
			return nil, c.AlreadyBootstrapped(Identity{}, r.err)
		case endsJoin(r.err):
			return nil, j.last
		case !rejection.Is(r.err, rejection.NoCluster):
			undecided = true
		}
	}
	if j.refusal == nil {
		return nil, nil
	}
	if undecided && time.Since(j.refusedAt) < refusalGrace {
		return nil, nil
	}
	return nil, j.refusal
}

// endsJoin reports whether every member would reject the request with this error.
func endsJoin(err error) bool {
	switch status.Code(err) {
	case codes.FailedPrecondition, codes.NotFound, codes.PermissionDenied, codes.AlreadyExists:
		return true
	}
	return false
}

// timedOut returns the operator's error for a join whose time is up.
func (j *joiner) timedOut() error {
	if j.refusal != nil {
		return j.refusal
	}
	err := flagerr.Invalid("join", "failed to join the cluster: %v", cmp.Or(j.lastTLS, j.last))
	if j.lastTLS != nil {
		return err.Fix("use a node's certificate; the log of the other node says why it was rejected")
	}
	return err.Fix("use the peer address of a running node")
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
