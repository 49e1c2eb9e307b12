package sim

// This file has the fixture of the membership tests. They act and observe only as an operator or a client can.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// fleetPatience covers several elections with the longest timeout that the tests use.
const fleetPatience = time.Minute

// fleet is a cluster whose nodes find one another by address, and are configured as pontoon server does it.
type fleet struct {
	*Cluster
	acked map[string]int64 // the revision of each acknowledged put
	puts  int

	settings struct {
		sync.Mutex
		flags   map[int]machineFlags
		members []node.Member // for --initial-cluster and --join; nil: as at the first start
		// blocks is a firewall for new connections. Unlike a cut, it can tell a copy from its original.
		blocks func(from int, socket string) bool
	}
}

// machineFlags override the flags of a node, unless they are zero.
type machineFlags struct {
	name, dir string
	election  time.Duration
}

func newFleet(t *testing.T, opt Options) *fleet {
	f, configure := &fleet{acked: map[string]int64{}}, opt.Configure
	f.settings.flags = map[int]machineFlags{}
	opt.Seed, opt.Splits, opt.Addresses, opt.ownLiveness = cmp.Or(opt.Seed, 1), cmp.Or(opt.Splits, 1), true, true
	opt.Configure = func(i int, cfg *node.Config) {
		if configure != nil {
			configure(i, cfg)
		}
		f.configure(i, cfg)
	}
	f.Cluster = New(t, opt)
	f.logs.genuine.Store(true)
	f.awaitDiskChecks()
	f.awaitSettled()
	f.expectServing(f.running()...)
	return f
}

func (f *fleet) configure(i int, cfg *node.Config) {
	f.settings.Lock()
	defer f.settings.Unlock()
	flags := f.settings.flags[i]
	cfg.Name, cfg.DataDir = cmp.Or(flags.name, cfg.Name), cmp.Or(flags.dir, cfg.DataDir)
	cfg.ElectionTimeout = cmp.Or(flags.election, cfg.ElectionTimeout)
	cfg.HeartbeatInterval = max(cfg.HeartbeatInterval, cfg.ElectionTimeout/10)
	cfg.WaitWhenFenced, cfg.OnLogWrite = true, nil
	if members := f.settings.members; members != nil && cfg.Join == nil {
		cfg.InitialCluster = members
	} else if members != nil {
		cfg.Join = nil
		for _, m := range members {
			cfg.Join = append(cfg.Join, strings.TrimPrefix(m.PeerURLs[0], "http://"))
		}
	}
	if door := cfg.Introduce; door != nil {
		cfg.Introduce = func(ctx context.Context, address string, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
			if req.Identify && f.blocks(i, strings.TrimPrefix(address, "http://")) {
				return nil, errors.New("sim: blocked by the firewall")
			}
			return door(ctx, address, req)
		}
	}
	connect := cfg.Transport
	cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) { return connect(f.behindFirewall(i, p)) }
}

func (f *fleet) blocks(from int, address string) bool {
	f.settings.Lock()
	defer f.settings.Unlock()
	return f.settings.blocks != nil && f.settings.blocks(from, lookUpHost(address))
}

func (f *fleet) behindFirewall(i int, p node.TransportParams) node.TransportParams {
	blocked := func(address string) bool { return f.blocks(i, address) }
	resolve, fallbacks := p.Resolve, p.Fallbacks
	p.Resolve = func(id ids.NodeID) (string, bool) {
		if address, ok := resolve(id); !blocked(address) {
			return address, ok
		}
		return "", false
	}
	p.Fallbacks = func(id ids.NodeID) []string { return slices.DeleteFunc(slices.Clone(fallbacks(id)), blocked) }
	return p
}

func (f *fleet) setFirewall(blocks func(from int, socket string) bool) {
	f.settings.Lock()
	defer f.settings.Unlock()
	f.settings.blocks = blocks
}

// editFlags takes effect at the node's next start.
func (f *fleet) editFlags(n *Node, edit func(*machineFlags)) {
	f.settings.Lock()
	defer f.settings.Unlock()
	flags := f.settings.flags[n.index]
	edit(&flags)
	f.settings.flags[n.index] = flags
	f.Logf("node %d has the flags %+v", n.index, flags)
}

// updatePeerFlags lists the members' current names and URLs in the flags of all later starts.
func (f *fleet) updatePeerFlags() {
	var members []node.Member
	for _, n := range f.staying() {
		members = append(members, node.Member{Name: f.config(n).Name, PeerURLs: []string{n.site().url(n.index)}})
	}
	f.settings.Lock()
	defer f.settings.Unlock()
	f.settings.members = members
}

// respell makes a node advertise the next of three spellings of its address.
func respell(n *Node) {
	at := n.site()
	at.alias, at.mistyped = (at.alias+1)%3, ""
	n.moveTo(at)
}

func relocate(n *Node) { n.moveTo(n.c.newSite()) }

func swapAddresses(a, b *Node) {
	first, second := a.site(), b.site()
	first.host, second.host = cmp.Or(first.host, a.index), cmp.Or(second.host, b.index)
	first.movedFrom, second.movedFrom, first.mistyped, second.mistyped = "", "", "", ""
	a.moveTo(second)
	b.moveTo(first)
}

// running returns the members that are up.
func (f *fleet) running() []*Node {
	return slices.DeleteFunc(f.staying(), func(n *Node) bool { return !n.Up() })
}

// powerCycle cuts the power of all given nodes, and then starts them.
func (f *fleet) powerCycle(nodes ...*Node) {
	for _, n := range nodes {
		f.PowerOff(n.index)
	}
	for _, n := range nodes {
		f.Restart(n.index)
	}
}

func (f *fleet) awaitSettled() {
	f.t.Helper()
	f.Eventually(2*time.Minute, "the replicas are in place", func() error {
		through := f.running()[0].index
		return cmp.Or(f.eachRange(through, func(d *ids.Descriptor) error {
			for _, i := range f.votersOf(d) {
				if f.Node(i).leaves() {
					return fmt.Errorf("%v still has a voter on the removed node %d", d, i)
				}
			}
			return nil
		}), f.Settled(through, max(f.opt.Replicas, 3)))
	})
}

func (f *fleet) placementVoters() (voters []int) {
	f.t.Helper()
	f.Eventually(fleetPatience, "the directory", func() error {
		return f.eachRange(f.running()[0].index, func(d *ids.Descriptor) error {
			if d.ID == ids.PlacementRange {
				voters = f.votersOf(d)
			}
			return nil
		})
	})
	return voters
}

// admitsClients returns nil if the node has become ready, and has not exited.
func (n *Node) admitsClients() error {
	if !n.Up() {
		return ErrDown
	}
	select {
	case <-n.Process().Ready():
		return n.ended()
	default:
		return cmp.Or(n.ended(), errors.New("it is not ready"))
	}
}

// putNew writes a new key through a node. Consecutive calls use different ranges.
func (f *fleet) putNew(n *Node) error {
	if err := n.admitsClients(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	f.puts++
	key := fmt.Sprintf("%s/%d", Key(f.puts*13%Keys), f.puts)
	resp, err := n.KV().Put(ctx, &pb.PutRequest{Key: []byte(key)})
	if err == nil {
		f.acked[key] = resp.Header.Revision
	}
	return err
}

// expectServing waits until each node takes a write, and checks that it has all acknowledged ones.
func (f *fleet) expectServing(nodes ...*Node) {
	f.t.Helper()
	for _, n := range nodes {
		var found map[string]int64
		f.Eventually(fleetPatience, fmt.Sprintf("seed %d: node %d serves", f.Seed(), n.index), func() (err error) {
			if err = f.putNew(n); err == nil {
				found, err = f.listAll(n.index)
			}
			return err
		})
		for key, revision := range f.acked {
			if found[key] != revision {
				f.t.Fatalf("node %d has %s at revision %d, but it was acknowledged at %d", n.index, key, found[key], revision)
			}
		}
	}
}

// expectNoWrites checks for several election timeouts that none of the nodes acknowledges a write.
func (f *fleet) expectNoWrites(nodes ...*Node) {
	f.t.Helper()
	for began := time.Now(); time.Since(began) < 2*noticed; time.Sleep(time.Second) {
		for _, n := range nodes {
			if f.putNew(n) == nil {
				f.t.Fatalf("node %d acknowledges a put", n.index)
			}
		}
	}
}

// expectMembers waits until each of the nodes lists exactly these nodes, at the URLs that they advertise.
func (f *fleet) expectMembers(nodes ...*Node) {
	f.t.Helper()
	want := map[uint64][]string{}
	for _, n := range nodes {
		want[uint64(n.id)] = []string{n.site().url(n.index)}
	}
	for _, n := range nodes {
		if !n.Up() {
			continue
		}
		f.Eventually(fleetPatience, fmt.Sprintf("seed %d: the member list of node %d", f.Seed(), n.index), func() error {
			list, err := n.Process().Cluster().MemberList(f.t.Context(), &pb.MemberListRequest{})
			got := map[uint64][]string{}
			for _, m := range list.GetMembers() {
				got[m.ID] = m.PeerURLs
			}
			if err == nil && fmt.Sprint(got) != fmt.Sprint(want) {
				return fmt.Errorf("got %v, want %v", got, want)
			}
			return err
		})
	}
}

// expectRemoved waits until a node exits because it was removed.
func (f *fleet) expectRemoved(n *Node) {
	f.t.Helper()
	f.Eventually(fleetPatience, fmt.Sprintf("seed %d: node %d exits as removed", f.Seed(), n.index), func() error {
		if err := n.ended(); !errors.Is(err, node.ErrRemoved) {
			return cmp.Or(err, errors.New("it is running"))
		}
		return nil
	})
	f.must(n.Stop())
}

// removeMember repeats etcdctl member remove until the member is gone.
func (f *fleet) removeMember(through *Node, id ids.NodeID) {
	f.t.Helper()
	f.Logf("remove %v through node %d", f.indexes([]ids.NodeID{id}), through.index)
	f.Eventually(2*time.Minute, fmt.Sprintf("seed %d: member remove", f.Seed()), func() error {
		_, err := through.Process().Cluster().MemberRemove(f.t.Context(), &pb.MemberRemoveRequest{ID: uint64(id)})
		if err == nil || errors.Is(err, rpctypes.ErrGRPCMemberNotFound) {
			return nil
		}
		time.Sleep(time.Second)
		return err
	})
}

var movedFromFlag = regexp.MustCompile(`--moved-from[= ](http://[\w.]+:\d+)`)

// followMoveRemedies restarts each node with the --moved-from that its status names, if any, until all are ready.
func (f *fleet) followMoveRemedies(nodes ...*Node) {
	f.t.Helper()
	helped := map[*Node]bool{}
	f.Eventually(2*fleetPatience, fmt.Sprintf("seed %d: the remedy for a move", f.Seed()), func() (waiting error) {
		for _, n := range nodes {
			if err := n.admitsClients(); err != nil {
				helped[n] = helped[n] || f.followMoveRemedy(n)
				waiting = fmt.Errorf("node %d (with --moved-from: %t): %w", n.index, helped[n], err)
				time.Sleep(200 * time.Millisecond)
			}
		}
		return waiting
	})
}

func (f *fleet) followMoveRemedy(n *Node) (named bool) {
	o, err := n.Process().Admin().Overview(auth.AsNode(f.t.Context()), &pontoonpb.OverviewRequest{})
	for _, p := range o.GetProblems() {
		if flag := movedFromFlag.FindStringSubmatch(p.Remedy); flag != nil {
			f.must(n.Stop())
			at := n.site()
			at.movedFrom = flag[1]
			n.moveTo(at)
			f.Restart(n.index)
			return true
		}
	}
	f.Logf("node %d does not ask for --moved-from: %v, %v", n.index, o.GetProblems(), err)
	return false
}
