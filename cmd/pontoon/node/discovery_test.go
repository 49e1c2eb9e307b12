package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// zone is a resolver with the targets of SRV records, which it returns in random order. Host nI.example has the
// address 10.0.0.I.
type zone map[string][]string

func (z zone) LookupSRV(_ context.Context, service, proto, name string) (string, []*net.SRV, error) {
	name = fmt.Sprintf("_%s._%s.%s", service, proto, name)
	if z[name] == nil {
		return "", nil, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}
	var records []*net.SRV
	for _, i := range rand.Perm(len(z[name])) {
		records = append(records, &net.SRV{Target: z[name][i], Port: 2380})
	}
	return name, records, nil
}

func (zone) LookupNetIP(_ context.Context, _, host string) ([]netip.Addr, error) {
	var i byte
	if _, err := fmt.Sscanf(host, "n%d.example", &i); err != nil {
		return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	return []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, i})}, nil
}

// TestBootstrapFromDNS: nodes that know only their own names form one cluster, and restart without DNS.
func TestBootstrapFromDNS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		z := zone{"_etcd-server-blue._tcp.example": {"n1.example.", "n2.example.", "n3.example."}}
		for i, m := range ms {
			c := m.cfg
			c.Name, c.InitialCluster = []string{"zulu", "alpha", "mike"}[i], nil
			c.DiscoverySRV, c.DiscoverySRVName, c.discovery.resolver = "example", "blue", z
			c.AdvertisePeerURLs = mustURL(t, fmt.Sprintf("http://10.0.0.%d:2380", i+1))
		}
		// A first start that ends early must not make the next one a cluster of its own.
		ms[0].start()
		time.Sleep(time.Second)
		ms[0].stop()
		for range 2 {
			startAll(ms)
			resp, err := ms[0].n.Cluster().MemberList(t.Context(), &pb.MemberListRequest{Linearizable: true})
			var names []string
			for _, m := range resp.GetMembers() {
				names = append(names, m.Name)
			}
			if slices.Sort(names); !slices.Equal(names, []string{"alpha", "mike", "zulu"}) {
				t.Errorf("members %q, %v", names, err)
			}
			for _, m := range ms {
				m.stop()
			}
			clear(z)
		}
	})
}

// TestJoinFromDNS: added members find the cluster through SRV records, past a member that is down. They advertise
// the name in their record or its address, and restart without DNS.
func TestJoinFromDNS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const service = "_etcd-server._tcp.example"
		ms, z := machines(t, 5), zone{service: {"n1.example.", "n2.example.", "n3.example."}}
		record := func(i int) string { return fmt.Sprintf("http://n%d.example:2380", i+1) }
		for i, m := range ms {
			m.cfg.InitialCluster, m.cfg.DiscoverySRV, m.cfg.discovery.resolver = nil, "example", z
			m.cfg.AdvertisePeerURLs = mustURL(t, record(i))
		}
		ms[4].cfg.AdvertisePeerURLs = mustURL(t, "http://10.0.0.5:2380")
		introduce := func(ctx context.Context, addr string, r *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
			for i, m := range ms {
				if addr == record(i) && m.n != nil {
					return m.n.Introduce(ctx, r)
				}
			}
			return nil, status.Error(codes.Unavailable, "connection refused")
		}
		startAll(ms[:3])
		ms[0].stop()
		time.Sleep(5 * time.Second)

		for i := 3; i < len(ms); i++ {
			m := ms[i]
			m.cfg.InitialClusterState, m.cfg.Introduce = ClusterExisting, introduce
			rejected := func(want string) {
				t.Helper()
				if _, err := New(*m.cfg); err == nil || !strings.Contains(err.Error(), want) {
					t.Fatalf("%s: %v, want %q", m.cfg.Name, err, want)
				}
			}
			rejected("0 of the SRV records")
			others, own := z[service], fmt.Sprintf("n%d.example.", i+1)
			z[service] = []string{own}
			rejected("name only this node")
			z[service] = append(others, own)
			rejected("add it first with etcdctl member add")

			added, err := ms[1].n.Cluster().MemberAdd(t.Context(), &pb.MemberAddRequest{PeerURLs: []string{record(i)}})
			if err != nil {
				t.Fatal(err)
			}
			m.start()
			m.ready(time.Minute)
			if uint64(m.n.ID()) != added.Member.ID {
				t.Errorf("%s joined as %v, want %x", m.cfg.Name, m.n.ID(), added.Member.ID)
			}
		}

		clear(z)
		for _, m := range ms[3:] {
			m.stop()
			m.start()
			m.ready(time.Minute)
		}
		list, err := ms[4].n.Cluster().MemberList(t.Context(), &pb.MemberListRequest{Linearizable: true})
		var got, want []string
		for _, m := range list.GetMembers() {
			got = append(got, fmt.Sprint(m.Name, m.PeerURLs))
		}
		for i, m := range ms {
			want = append(want, fmt.Sprint(m.cfg.Name, []string{record(i)}))
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("members %q, %v; want %q", got, err, want)
		}
	})
}

// TestJoinWithoutPeers: --initial-cluster-state=existing with the default --initial-cluster fails at once.
func TestJoinWithoutPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := machines(t, 1)[0].cfg
		c.InitialClusterState = ClusterExisting
		_, err := New(*c)
		wantError(t, err, "lists no other member")
	})
}

func TestDiscover(t *testing.T) {
	const plain, secure = "_etcd-server._tcp.example", "_etcd-server-ssl._tcp.example"
	for _, tc := range []struct {
		zone       zone
		advertised string
		members    int
		err        string
	}{
		{zone{plain: {"n1.example.", "n1.example.", "pending.example."}}, "http://n1.example:2380", 2, ""},
		{zone{secure: {"n1.example."}, plain: {"n2.example."}}, "https://10.0.0.1:2380", 2, ""},
		{zone{}, "http://n1.example:2380", 0, plain + ": no such host"},
		{zone{plain: {"."}}, "http://n1.example:2380", 0, "names no host"},
		{zone{plain: {"n2.example."}}, "http://n1.example:2380", 0, "0 of the SRV records"},
		{zone{secure: {"n1.example."}}, "http://n1.example:2380", 0, "0 of the SRV records"},
	} {
		c := Default()
		c.DiscoverySRV, c.discovery.resolver, c.InitialCluster = "example", tc.zone, nil
		c.AdvertisePeerURLs = mustURL(t, tc.advertised)
		err := c.discover()
		if len(c.InitialCluster) != tc.members || (err == nil) != (tc.err == "") || !strings.Contains(fmt.Sprint(err), tc.err) {
			t.Errorf("%v: %v, %v", tc.zone, c.InitialCluster, err)
		}
		if pinned := c.PeerTLS.ServerName == "example"; pinned != (err == nil && tc.zone[secure] != nil) {
			t.Errorf("%v: peers need a certificate for %q", tc.zone, c.PeerTLS.ServerName)
		}
	}
	c := cluster(t, 3, 1)
	c.DiscoverySRV = "example"
	if err := c.checkCluster(); err == nil {
		t.Error("accepted together with --initial-cluster")
	}
}
