package kvdiff

import (
	"fmt"
	"net"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"golang.org/x/crypto/bcrypt"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
)

// electionTimeout is so long that nobody is taken for dead on a busy machine, which would make revisions skip.
const electionTimeout = 5 * time.Second

// clusterOptions say what a cluster is like.
type clusterOptions struct {
	nodes     int
	splits    [][]byte
	maxTxnOps int
	progress  time.Duration      // between notifications of watches; 0: the default
	listen    bool               // for clients
	disks     []vfs.FS           // with what is on them already; nil: empty
	configure func(*node.Config) // may be nil
}

// startCluster starts nodes on disks in memory, connected by a network in memory, and waits until they serve.
func startCluster(t *testing.T, o clusterOptions) (services []embedded.Services) {
	t.Helper()
	for _, n := range startNodes(t, o) {
		services = append(services, servicesOf(n))
	}
	return services
}

func servicesOf(n *node.Node) embedded.Services {
	return embedded.Services{
		KVServer: n.KV(), LeaseServer: n.Lease(), WatchServer: n.Watch(), MaintenanceServer: n.Maintenance(),
	}
}

func startNodes(t *testing.T, o clusterOptions) (nodes []*node.Node) {
	t.Helper()
	sim := simnet.New(simnet.Options{LivenessTimeout: electionTimeout})
	t.Cleanup(sim.Close)
	t.Cleanup(func() {
		var closing sync.WaitGroup
		defer closing.Wait()
		for _, n := range nodes { // the first leads, and can hand over as long as there are others
			closing.Go(func() { _ = n.Close() })
			if len(nodes) <= 3 { // more would each wait for ranges that have lost their quorum
				closing.Wait()
			}
		}
	})
	for i := range o.nodes {
		n, err := node.New(config(t, o, sim, i))
		if err != nil {
			t.Fatal(err)
		}
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		if err := n.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range nodes {
		select {
		case <-n.Ready():
		case err := <-n.Err():
			t.Fatal(err)
		case <-time.After(30 * time.Second):
			t.Fatal("a node does not get ready")
		}
	}
	return nodes
}

func config(t *testing.T, o clusterOptions, sim *simnet.Network, i int) node.Config {
	cfg := node.Default()
	for j := range o.nodes {
		cfg.InitialCluster = append(cfg.InitialCluster, node.Member{
			Name: fmt.Sprintf("n%d", j+1), PeerURLs: []string{fmt.Sprintf("http://10.0.0.%d:2380", j+1)},
		})
	}
	cfg.Name = cfg.InitialCluster[i].Name
	cfg.DataDir = "/" + cfg.Name
	cfg.AdvertisePeerURLs = []url.URL{{Scheme: "http", Host: fmt.Sprintf("10.0.0.%d:2380", i+1)}}
	cfg.AdvertiseClientURLs = []url.URL{{Scheme: "http", Host: fmt.Sprintf("10.0.0.%d:2379", i+1)}}
	cfg.InitialSplits = o.splits
	if o.nodes > 3 {
		cfg.Replicas = 3 // so that each range has nodes without a replica
	}
	cfg.MaxTxnOps = uint(o.maxTxnOps)
	cfg.ElectionTimeout = electionTimeout
	cfg.CacheBytes, cfg.MemTableBytes = 16<<20, 16<<20
	if cfg.Headless = !o.listen; o.listen {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		cfg.ClientListeners = []net.Listener{l}
	}
	if o.progress > 0 {
		cfg.WatchProgressInterval = o.progress
	}
	if cfg.FS = vfs.NewMem(); o.disks != nil {
		cfg.FS = o.disks[i]
	}
	cfg.BcryptCost = uint(bcrypt.MinCost)
	if o.configure != nil {
		o.configure(&cfg)
	}
	cfg.Logger = zap.New(failCore{t}).With(zap.String("node", cfg.Name))
	cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
		return sim.Join(p.Self, p.Incarnation, simnet.WithDisk(p.DiskID), simnet.WithCheckPeer(p.CheckPeer),
			simnet.WithOnRejected(p.OnRejected)), nil
	}
	return cfg
}

// failCore fails the test for what a node logs as an error, and shows the rest beside a failure.
type failCore struct{ t *testing.T }

func (c failCore) Enabled(l zapcore.Level) bool      { return l >= zapcore.InfoLevel }
func (c failCore) With([]zapcore.Field) zapcore.Core { return c }
func (c failCore) Sync() error                       { return nil }

func (c failCore) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(e.Level) {
		return ce.AddCore(e, c)
	}
	return ce
}

func (c failCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	enc := zapcore.NewMapObjectEncoder()
	for _, f := range fields {
		f.AddTo(enc)
	}
	if e.Level < zapcore.ErrorLevel {
		c.t.Logf("%s %s: %s %v", e.Time.Format("05.000"), e.Level, e.Message, enc.Fields)
		return nil
	}
	c.t.Errorf("logged: %s %v", e.Message, enc.Fields)
	return nil
}
