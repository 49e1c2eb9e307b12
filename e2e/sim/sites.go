package sim

// This file has the addresses of nodes, and machines that run a copy of a member's disk. Both need Options.Addresses.

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// subnet has one address for each member. All nodes begin in subnet 0.
type subnet int

func (s subnet) address(member int) string { return fmt.Sprintf("10.0.%d.%d:2380", s, member) }
func (s subnet) url(member int) string     { return "http://" + s.address(member) }

// site is where a machine is, and what its flags say about addresses.
type site struct {
	actual, advertised subnet
	together           bool   // the flags list all other members in the advertised subnet
	movedFrom          string // see node.Config.MovedFrom
	host, port         int    // 0: the member's number, and 2380
	alias              int    // which of the machine's DNS names it advertises; 0: its IP address
	mistyped           string // the URLs that it advertises instead, separated by commas
}

// socket returns the address at which a member listens.
func (s site) socket(member int) string {
	return fmt.Sprintf("10.0.%d.%d:%d", s.actual, cmp.Or(s.host, member), cmp.Or(s.port, 2380))
}

// url returns the peer URL that a member advertises, unless it is mistyped.
func (s site) url(member int) string {
	if s.actual = s.advertised; s.alias == 0 {
		return "http://" + s.socket(member)
	}
	return fmt.Sprintf("http://alias%d.%s", s.alias, s.socket(member))
}

var aliasLabel = regexp.MustCompile(`alias\d+\.`)

// lookUpHost replaces the DNS name in an address by its IP address.
func lookUpHost(address string) string { return aliasLabel.ReplaceAllString(address, "") }

// newSite returns a site in a subnet that no machine has used.
func (c *Cluster) newSite() site {
	s := subnet(c.subnets.Add(1))
	return site{actual: s, advertised: s}
}

func (n *Node) site() site {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.at
}

// moveTo takes effect at the node's next start.
func (n *Node) moveTo(s site) {
	n.c.Logf("node %d is at %+v", n.index, s)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.at = s
}

// setAddresses sets the flags that depend on the node's site.
func (n *Node) setAddresses(cfg *node.Config) {
	s := n.site()
	cfg.AdvertisePeerURLs, cfg.MovedFrom = parseURL(s.url(n.member)), s.movedFrom
	if s.mistyped != "" {
		cfg.AdvertisePeerURLs = nil
		for u := range strings.SplitSeq(s.mistyped, ",") {
			cfg.AdvertisePeerURLs = append(cfg.AdvertisePeerURLs, parseURL(u)...)
		}
	}
	peers, members := subnet(0), n.c.opt.Nodes
	if s.together {
		peers, members = s.advertised, n.c.Size()
	}
	for i := 1; i <= members; i++ {
		if n.member <= n.c.opt.Nodes {
			cfg.InitialCluster = append(cfg.InitialCluster, node.Member{Name: fmt.Sprintf("n%d", i), PeerURLs: []string{peers.url(i)}})
		} else if i == 1 || s.together {
			cfg.Join = append(cfg.Join, peers.address(i))
		}
	}
}

// connect returns the transport of the node's next process.
func (n *Node) connect(p node.TransportParams) (node.PeerTransport, error) {
	c := n.c
	opts := []simnet.JoinOption{
		simnet.WithDisk(p.DiskID), simnet.WithCheckPeer(p.CheckPeer), simnet.WithOnRejected(p.OnRejected), simnet.WithHandshake(p.Handshake),
	}
	if c.opt.Addresses {
		opts = append(opts, simnet.WithAddress(n.site().socket(n.member), func(id ids.NodeID) []string {
			first, _ := p.Resolve(id)
			return append([]string{first}, p.Fallbacks(id)...)
		}), simnet.WithLookup(lookUpHost))
	}
	if c.opt.ownLiveness {
		opts = append(opts, simnet.WithLivenessTimeout(p.LivenessTimeout))
	}
	n.id = p.Self
	direct := c.net.Join(p.Self, p.Incarnation, opts...)
	n.transport.Store(direct)
	var peers node.PeerTransport = direct
	if n.isCopy() {
		peers = copyTransport{direct, &n.sentRaft}
	} else if c.opt.CheckRaft {
		peers = &auditedTransport{Node: direct, n: n, deaths: n.points.deaths.Load()}
	}
	if c.opt.NoRelay != nil && c.opt.NoRelay(n.index) {
		return withoutRelay{peers}, nil
	}
	return peers, nil
}

// image returns a snapshot of the node's disk, with a percentage of the blocks that are not synced.
func (n *Node) image(unsynced int) *vfs.MemFS {
	return n.disk().CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: unsynced, RNG: rand.New(rand.NewPCG(n.c.opt.Seed, 4))})
}

// newCopy returns a machine with an image of a member's disk, without starting it. Copies of node 3 have numbers such as
// 103 and 203. They share its cuts and delays, but the workloads, the nemesis and the Raft checker do not know them.
func (c *Cluster) newCopy(of *Node, image *vfs.MemFS, at site) *Node {
	c.logs.genuine.Store(false)
	c.mu.Lock()
	index := 100*(len(c.mu.copies)+1) + of.index
	c.mu.Unlock()
	n := c.newNode(index)
	n.member, n.fs = of.index, image
	n.moveTo(at)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.copies = append(c.mu.copies, n)
	return n
}

func (n *Node) isCopy() bool { return n.member != n.index }

// copyTransport records whether a copy has taken part in Raft.
type copyTransport struct {
	*simnet.Node
	sent *atomic.Bool
}

func (t copyTransport) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	t.sent.Store(true)
	return t.Node.SendRaft(to, msgs)
}
