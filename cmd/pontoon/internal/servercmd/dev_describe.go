package servercmd

import (
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// describe prints what is needed to use the cluster.
func (c *devCluster) describe(ctx context.Context, out io.Writer, temporary bool, took time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	size := humanize.Count(len(c.nodes), "node")
	if ranges, err := c.nodes[0].Directory(ctx); err == nil {
		system := 0
		for _, d := range ranges {
			if d.Span.Empty() || !ids.UserSpace.Covers(d.Span) {
				system++
			}
		}
		size += fmt.Sprintf(", %d ranges (%d for keys)", len(ranges), len(ranges)-system)
	}
	fmt.Fprintf(out, "Pontoon %s: %s, ready in %v.\n\n", cli.Version, size, took.Round(10*time.Millisecond))
	tw := tabwriter.NewWriter(out, 0, 4, 3, ' ', 0)
	fmt.Fprintln(tw, "NODE\tCLIENTS\tPEERS\tDATA")
	var endpoints []string
	for _, cfg := range c.cfgs {
		clients := hostPorts(cfg.ClientListeners)
		endpoints = append(endpoints, clients)
		fmt.Fprintf(tw, "%s\t%s\t%s\t%s\n", cfg.Name, clients, hostPorts(cfg.PeerListeners), cfg.DataDir)
	}
	_ = tw.Flush()
	fmt.Fprintf(out, "\nTry it:      etcdctl --endpoints=%s put greeting hello\n", strings.Join(endpoints, ","))
	fmt.Fprintf(out, "Ranges:      pontoon range list --endpoints=%s\n", endpoints[0])
	fmt.Fprintf(out, "Metrics:     http://%s/metrics (per node)\n", endpoints[0])
	fmt.Fprintf(out, "Console:     http://%s/console/\n", endpoints[0])
	fmt.Fprintf(out, "Add a node:  %s\n", c.joinCommand(ctx))
	if temporary {
		fmt.Fprintf(out, "Data:        %s (removed at exit; use --data-dir to keep it)\n", c.dir)
	} else {
		fmt.Fprintf(out, "Data:        %s (kept at exit)\n", c.dir)
	}
	fmt.Fprintln(out, "Stop:        Ctrl-C")
}

// joinCommand returns a command that adds a node, with a name and ports that are free now.
func (c *devCluster) joinCommand(ctx context.Context) string {
	list, _ := c.nodes[0].Cluster().MemberList(ctx, &pb.MemberListRequest{}) // if this fails, the join reports a name in use
	name := c.cfgs[0].Name
	taken := func(m *pb.Member) bool { return m.Name == name }
	for i := c.size + 1; name == c.cfgs[0].Name || slices.ContainsFunc(list.GetMembers(), taken); i++ {
		name = fmt.Sprintf("n%d", i)
	}
	port := portOf(c.cfgs[0].ClientListeners[0]) + 100
	urls := freeURLs(port, port+1)
	return fmt.Sprintf(`pontoon server --name %s --join %s --data-dir "$(mktemp -d)" \
               --listen-client-urls %s --advertise-client-urls %[3]s \
               --listen-peer-urls %s --initial-advertise-peer-urls %[4]s`, name, hostPorts(c.cfgs[0].PeerListeners), urls[0], urls[1])
}

// freeURLs returns loopback URLs with the given ports, or with others for those that are in use.
func freeURLs(ports ...int) (urls []string) {
	for _, port := range ports {
		l, err := net.Listen("tcp", loopback(port).Host)
		if err != nil {
			l, err = net.Listen("tcp", loopback(0).Host)
		}
		if err == nil {
			defer l.Close() // deferred, so that the next port differs
			port = portOf(l)
		}
		urls = append(urls, "http://"+loopback(port).Host)
	}
	return urls
}
