package applications

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The only plugins are bind and etcd, so CoreDNS forwards nothing.
const corefile = `test:%s {
  bind %s
  etcd {
    endpoint %s
  }
}
`

// TestCoreDNS serves one name from three ranges. A leased record expires although the leader is killed.
func TestCoreDNS(t *testing.T) {
	const records = "/skydns/test/web/"
	s := startStore(t, records+"b", records+"c")
	address := s.freeAddress()
	host, port, _ := strings.Cut(address, ":")
	config := s.write("Corefile", fmt.Sprintf(corefile, port, host, strings.Join(s.Endpoints(), " ")))
	s.run("coredns", s.daemon("coredns", "-conf", config))

	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, address)
	}}
	resolves := func(want ...string) func(context.Context) error {
		return func(ctx context.Context) error {
			got, err := resolver.LookupHost(ctx, "web.test.")
			if slices.Sort(got); err == nil && !slices.Equal(got, want) {
				return fmt.Errorf("web.test has the addresses %v, want %v", got, want)
			}
			return err
		}
	}
	put := func(name, ip string, opts ...clientv3.OpOption) {
		s.await("the put of record "+name, time.Minute, func(ctx context.Context) error {
			_, err := s.client.Put(ctx, records+name, fmt.Sprintf(`{"host": %q}`, ip), opts...)
			return err
		})
	}

	put("a", "192.0.2.1")
	put("b", "192.0.2.2")
	s.await("two addresses", time.Minute, resolves("192.0.2.1", "192.0.2.2"))
	lease, err := s.client.Grant(t.Context(), 15)
	must(t, err)
	put("c", "192.0.2.3", clientv3.WithLease(lease.ID))
	must(t, resolves("192.0.2.1", "192.0.2.2", "192.0.2.3")(t.Context())) // reads are linearizable

	must(t, s.leader().Kill())
	s.await("the lease to expire", time.Minute, resolves("192.0.2.1", "192.0.2.2"))
	put("b", "192.0.2.4")
	s.await("the changed address", 10*time.Second, resolves("192.0.2.1", "192.0.2.4"))
}
