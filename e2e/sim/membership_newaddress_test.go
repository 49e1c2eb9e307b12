package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const unknownHost = "http://n.invalid:2380"

// mistype makes a node advertise other URLs than its own from its next start, or its own again if urls is empty.
func mistype(n *Node, urls string) {
	at := n.site()
	at.mistyped = urls
	n.moveTo(at)
}

// failNetwork breaks all connections.
func (f *fleet) failNetwork(d time.Duration) {
	f.Logf("the network fails for %v", d)
	for _, n := range f.all() {
		f.net.Isolate(n.id)
	}
	time.Sleep(d)
	f.net.HealAll()
}

// expectUnreached waits until the status of the cluster warns about each of these URLs, and about no other.
func (f *fleet) expectUnreached(through *Node, urls ...string) {
	f.t.Helper()
	f.Eventually(fleetPatience, fmt.Sprintf("seed %d: status names the addresses %v", f.Seed(), urls), func() error {
		o, err := through.Process().Admin().Overview(auth.AsNode(f.t.Context()), &pontoonpb.OverviewRequest{})
		var texts []string
		for _, w := range o.GetWarnings() {
			if w.Kind == "address-unreached" {
				texts = append(texts, w.Text)
			}
		}
		all := strings.Join(texts, "\n")
		if (len(texts) > 0) != (len(urls) > 0) || slices.ContainsFunc(urls, func(u string) bool { return !strings.Contains(all, "address "+u) }) {
			return fmt.Errorf("it says %q", all)
		}
		return err
	})
}

// expectListed waits until a node is registered at exactly these URLs.
func (f *fleet) expectListed(through, n *Node, urls ...string) {
	f.t.Helper()
	f.Eventually(fleetPatience, fmt.Sprintf("node %d is registered at %v", n.index, urls), func() error {
		list, err := through.Process().Cluster().MemberList(f.t.Context(), &pb.MemberListRequest{Linearizable: true})
		for _, m := range list.GetMembers() {
			if m.ID == uint64(n.id) && !slices.Equal(slices.Sorted(slices.Values(m.PeerURLs)), slices.Sorted(slices.Values(urls))) {
				return fmt.Errorf("got %v", m.PeerURLs)
			}
		}
		return err
	})
}

func (f *fleet) updateMember(through, n *Node, url string) {
	f.t.Helper()
	f.must(errorOf(through.Process().Cluster().MemberUpdate(f.t.Context(), &pb.MemberUpdateRequest{ID: uint64(n.id), PeerURLs: []string{url}})))
}

// TestWrongAddresses: the nodes get wrong names one at a time, and the network fails later.
func TestWrongAddresses(t *testing.T) {
	fleetTest(t, "all", Options{Nodes: 4, Replicas: 3}, func(f *fleet) {
		var wrong []string
		for _, n := range f.all() {
			wrong = append(wrong, fmt.Sprintf("http://n%d.invalid:2380", n.index))
			mistype(n, wrong[n.index-1])
			f.powerCycle(n)
			f.expectServing(n)
		}
		f.expectUnreached(f.Node(1), wrong...)
		f.failNetwork(5 * time.Second)
		f.expectServing(f.all()...)
		f.powerCycle(f.all()...) // the names still count as new
		f.expectServing(f.all()...)
		f.expectMembers(f.all()...)
		f.expectUnreached(f.Node(1), wrong...)

		for _, n := range f.all() {
			mistype(n, "")
		}
		f.powerCycle(f.all()...)
		f.expectServing(f.all()...)
		f.expectMembers(f.all()...)
		f.expectUnreached(f.Node(1))
	})
}

// TestWrongAddressDuringOutage: the network fails while the only peer is told to try the wrong address.
func TestWrongAddressDuringOutage(t *testing.T) {
	fleetTest(t, "three", Options{}, func(f *fleet) {
		f.Kill(3)
		for _, after := range []time.Duration{50 * time.Millisecond, 500 * time.Millisecond, 2 * time.Second, 4 * time.Second} {
			mistype(f.Node(1), unknownHost)
			f.powerCycle(f.Node(1))
			time.Sleep(after)
			f.failNetwork(5 * time.Second)
			f.expectServing(f.running()...)
			f.expectMembers(f.all()...)
		}
	})
}

// TestNewAddressIsReached: a correct address needs no operator, whether or not the old one still works.
func TestNewAddressIsReached(t *testing.T) {
	fleetTest(t, "one at a time", Options{Nodes: 4, Replicas: 3}, func(f *fleet) {
		for _, change := range []func(*Node){respell, relocate} {
			change(f.Node(1))
			f.powerCycle(f.Node(1))
			f.expectServing(f.all()...)
			f.expectMembers(f.all()...)
			f.expectUnreached(f.Node(2))
		}
	})
	fleetTest(t, "later", Options{Nodes: 4, Replicas: 3}, func(f *fleet) {
		n, old := f.Node(1), f.Node(1).site().url(1)
		relocate(n)
		f.setFirewall(func(_ int, socket string) bool { return socket == n.site().socket(1) })
		f.powerCycle(n)
		time.Sleep(20 * time.Second)
		f.expectListed(f.Node(2), n, old)
		f.setFirewall(nil)
		f.expectServing(f.all()...)
		f.expectMembers(f.all()...)
		f.expectUnreached(f.Node(2))
	})
	fleetTest(t, "one of two", Options{Nodes: 4, Replicas: 3}, func(f *fleet) {
		n, old := f.Node(1), f.Node(1).site()
		respell(n)
		mistype(n, n.site().url(1)+","+unknownHost)
		f.powerCycle(n)
		f.expectListed(f.Node(2), n, n.site().url(1), old.url(1))
		f.expectUnreached(f.Node(2), unknownHost)
		n.moveTo(old)
		f.powerCycle(n)
		f.expectServing(n)
		f.expectMembers(f.all()...)
	})
}

// TestNewAddressRestoresQuorum: a moved node is reached only after it has registered, and the quorum needs it by then.
func TestNewAddressRestoresQuorum(t *testing.T) {
	fleetTest(t, "three", Options{}, func(f *fleet) {
		n := f.Node(1)
		relocate(n)
		f.setFirewall(func(_ int, socket string) bool { return socket == n.site().socket(1) })
		f.powerCycle(n)
		f.expectUnreached(f.Node(2), n.site().url(1))
		f.Kill(3)
		time.Sleep(5 * time.Second)
		f.setFirewall(nil)
		f.expectServing(f.running()...)
		f.expectMembers(f.all()...)
	})
}

// TestNewAddressOfCopy: the new address leads to a process with the node's IDs, but not to the node.
func TestNewAddressOfCopy(t *testing.T) {
	var copied atomic.Pointer[Node]
	toCopy := func(_ int, cfg *node.Config) {
		door := cfg.Introduce
		cfg.Introduce = func(ctx context.Context, addr string, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
			if addr == unknownHost {
				return copied.Load().introduce(ctx, req)
			}
			return door(ctx, addr, req)
		}
	}
	fleetTest(t, "three", Options{Configure: toCopy}, func(f *fleet) {
		n := f.Node(1)
		clone := f.newCopy(n, n.image(100), f.newSite())
		copied.Store(clone)
		f.setFirewall(func(from int, _ string) bool { return from == clone.index }) // or it would be refused, and exit
		clone.Restart()
		mistype(n, unknownHost)
		f.powerCycle(n)
		f.expectServing(f.all()...)
		f.expectMembers(f.all()...)
		f.expectUnreached(f.Node(2), unknownHost)
		if err := clone.ended(); err != nil || clone.sentRaft.Load() {
			f.t.Errorf("the copy has voted or exited: %v", err)
		}
	})
}

// TestAddressesThatCountAtOnce: an operator vouches for them, or no peer could check them.
func TestAddressesThatCountAtOnce(t *testing.T) {
	t.Run("single member", func(t *testing.T) {
		bubble(t, func(t *testing.T) {
			f := &fleet{Cluster: New(t, Options{Nodes: 1, Seed: 1, Addresses: true}), acked: map[string]int64{}}
			n := f.Node(1)
			mistype(n, unknownHost)
			f.powerCycle(n)
			f.expectServing(n)
			f.expectListed(n, n, unknownHost)
			f.expectUnreached(n)
		})
	})
	fleetTest(t, "moved-from", Options{}, func(f *fleet) {
		n := f.Node(1)
		n.moveTo(site{mistyped: unknownHost, movedFrom: n.site().url(1)})
		f.powerCycle(n)
		f.expectListed(f.Node(2), n, unknownHost)
		f.expectUnreached(f.Node(2), unknownHost)
	})
	fleetTest(t, "member update", Options{}, func(f *fleet) {
		n := f.Node(1)
		f.updateMember(f.Node(2), n, unknownHost)
		f.expectListed(f.Node(2), n, unknownHost)
		f.expectUnreached(f.Node(2), unknownHost)
		f.updateMember(f.Node(2), n, n.site().url(1))
		f.expectUnreached(f.Node(2))
	})
	fleetTest(t, "member update after the flags", Options{}, func(f *fleet) {
		n := f.Node(1)
		mistype(n, unknownHost)
		f.powerCycle(n)
		f.expectServing(n)
		respell(n)
		mistype(n, unknownHost)
		f.updateMember(f.Node(2), n, n.site().url(1))
		for range 2 {
			f.expectUnreached(f.Node(2))
			f.powerCycle(n)
			f.expectServing(n)
			f.expectMembers(f.all()...)
		}
	})
}
