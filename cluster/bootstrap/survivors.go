package bootstrap

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
)

// ErrNoCluster is the response to Introduce of a node that has never been part of a running cluster.
var ErrNoCluster = rejection.Status(codes.Unavailable, rejection.Errorf(rejection.NoCluster, "pontoon: the node is starting"))

// ServeNoCluster responds with ErrNoCluster on the peer port of a node that waits to join, until stop closes l.
// Without a response, the bootstrapping nodes could not tell it from a stalled node that has data.
func ServeNoCluster(l net.Listener, creds credentials.TransportCredentials) (stop func()) {
	s := grpc.NewServer(grpc.Creds(creds), grpc.WaitForHandlers(true), grpc.ConnectionTimeout(RequestTimeout))
	pontoonpb.RegisterDoorServer(s, noCluster{})
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = s.Serve(l) // if the listener is broken, the transport reports that
	}()
	return func() {
		s.Stop()
		<-done
	}
}

type noCluster struct {
	pontoonpb.UnimplementedDoorServer
}

func (noCluster) Introduce(context.Context, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	return nil, ErrNoCluster
}

// emptyRounds is how many consecutive rounds must find only new nodes at addresses that are not in --initial-cluster.
// Such an address may be a load balancer, which leads to another node each time.
const emptyRounds = 20

// survivorSearch looks for an existing cluster at the --join addresses. All nodes of --initial-cluster may have lost
// their disks, while the nodes that joined later still have the data.
type survivorSearch struct {
	cfg      *Config
	imported *Identity // see expects
	// found has the last response of each endpoint that has data. It is kept when the endpoint becomes unreachable.
	found map[string]string
	// running and down describe the endpoints that gave no response in the last round.
	running, down []string
	empty         int // see emptyRounds
	absent        int // how many of the expected nodes gave no response in the last round
	present       int // how many targets responded in the last round

	// published is the last result of Config.Published, from readAt. silent are those of them that did not respond.
	published, silent []string
	readAt            time.Time
}

// round asks every endpoint once. An error means that a cluster has confirmed that this node must not bootstrap.
func (s *survivorSearch) round(ctx context.Context) error {
	c := s.cfg
	var urls []string
	for _, m := range c.InitialCluster {
		urls = append(urls, m.PeerURLs...)
	}
	listed, onlyListed := c.Dialer.endpoints(ctx, urls), true
	s.running, s.down = nil, nil
	var responded []endpoint
	req := &pontoonpb.IntroduceRequest{Name: c.Name, PeerUrls: c.PeerURLs}
	for _, r := range c.Dialer.askAll(ctx, c.Dialer.endpoints(ctx, c.Join), req) {
		isListed := slices.ContainsFunc(listed, func(e endpoint) bool { return e.target == r.target })
		onlyListed = onlyListed && isListed
		text := r.target + ": " + rejection.Text(r.err)
		if r.err == nil || rejection.Of(r.err) != nil {
			responded = append(responded, r.endpoint)
		}
		switch {
		case r.stalled:
			s.running = append(s.running, r.target+": accepts connections, but does not respond")
		case isListed, rejection.Is(r.err, rejection.NoCluster): // probePeers judges the listed nodes
		case Permanent(r.err):
			return c.AlreadyBootstrapped(Identity{}, r.err)
		case expects(r.intro, s.imported):
			s.found[r.target] = r.target + ": its cluster expects this node"
		case r.err == nil, status.Code(r.err) == codes.NotFound:
			return ErrRejoin
		case rejection.Of(r.err) != nil: // it is restarting, or has no quorum
			s.found[r.target] = text
		case rejection.TLSFailed(r.err):
			s.running = append(s.running, text)
		default:
			s.down = append(s.down, text)
		}
	}
	s.absent, s.present = s.countAbsent(responded), countTargets(responded)
	s.silent = nil
	if s.absent == 0 && s.imported == nil { // a restore replaces the earlier cluster on purpose
		s.silent = s.silentMembers(ctx, responded)
		s.absent = len(s.silent)
	}
	switch {
	case len(s.down) > 0:
		s.empty = 0
	case onlyListed:
		s.empty = emptyRounds
	default:
		s.empty++
	}
	return nil
}

// countAbsent returns how many of the expected nodes are not among those that have responded.
func (s *survivorSearch) countAbsent(responded []endpoint) (absent int) {
	c := s.cfg
	if c.Expect > 0 {
		return max(0, c.Expect-countTargets(responded))
	}
	if s.imported != nil { // the nodes that had joined the restored cluster start only once it serves
		return 0
	}
	// Each address is judged by itself: two may lead to one node, and one node may respond at several IP addresses.
	for _, addr := range c.Join {
		if !c.isOwn(addr) && !slices.ContainsFunc(responded, func(e endpoint) bool { return e.addr == addr }) {
			absent++
		}
	}
	return absent
}

// silentMembers returns the published members that have not responded. Expect is a fixed number, which a cluster may have
// outgrown. Nodes must be able to bootstrap without the Kubernetes API, so a failed read only keeps the previous list.
func (s *survivorSearch) silentMembers(ctx context.Context, responded []endpoint) []string {
	c := s.cfg
	if time.Since(s.readAt) >= LogInterval {
		read, cancel := context.WithTimeout(ctx, RequestTimeout)
		defer cancel()
		if published, err := c.Published(read); err == nil {
			s.published = published
		}
		s.readAt = time.Now()
	}
	silent := slices.Clone(s.published)
	for _, member := range c.Dialer.endpoints(ctx, s.published) {
		if slices.ContainsFunc(responded, func(e endpoint) bool { return e.target == member.target }) {
			silent = slices.DeleteFunc(silent, func(addr string) bool { return addr == member.addr })
		}
	}
	return silent
}

func countTargets(endpoints []endpoint) int {
	targets := map[string]bool{}
	for _, e := range endpoints {
		targets[e.target] = true
	}
	return len(targets)
}

// override returns the change of flags with which a bootstrap proceeds without the absent nodes. No count helps if nothing
// responds, as with a load balancer that leads only to ready nodes.
func (s *survivorSearch) override() string {
	if s.present == 0 {
		return "without --join and --bootstrap-expect until the cluster is ready"
	}
	return fmt.Sprintf("with --bootstrap-expect=%d", s.present)
}

// isOwn reports whether this node advertises a peer address. Behind NAT, it may be unable to reach itself there.
func (c *Config) isOwn(addr string) bool {
	target, _ := listener.ParsePeer(addr, false)
	return slices.ContainsFunc(c.PeerURLs, func(url string) bool {
		own, _ := listener.ParsePeer(url, false)
		return own == target
	})
}

// blockers describes the nodes that have data, or are running and may have some. No timeout overrides them.
func (s *survivorSearch) blockers() []string {
	return append(slices.Sorted(maps.Values(s.found)), s.running...)
}

// allEmpty reports whether only new nodes are behind the addresses, apart from any blockers.
func (s *survivorSearch) allEmpty() bool { return s.empty >= emptyRounds }

// MustJoin reports whether a cluster at the --join addresses confirms that it does not expect this node's first start:
// it has no such member, or knows that with another disk.
func MustJoin(ctx context.Context, c *Config) bool {
	if c.Dialer.NoAddresses {
		return false
	}
	req := &pontoonpb.IntroduceRequest{Name: c.Name, PeerUrls: c.PeerURLs}
	return slices.ContainsFunc(c.Dialer.askAll(ctx, c.Dialer.endpoints(ctx, c.Join), req), func(r response) bool {
		return Permanent(r.err) || status.Code(r.err) == codes.NotFound
	})
}
