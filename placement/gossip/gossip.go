package gossip

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

const (
	// probeEvery is the time between two probes of a node, each of one other node. So a death is known after
	// about five seconds, which include the time to contradict it.
	probeEvery, probeTimeout = time.Second, 500 * time.Millisecond
	// spreadEvery is the time between two rounds that send news to other nodes. Without news nothing is sent.
	spreadEvery = 200 * time.Millisecond
	// syncTimeout is the timeout for two nodes to exchange everything that they know.
	syncTimeout = 2 * time.Second
	// lonelyEvery is how often a node that knows no other live node looks for one. missingEvery is how often
	// a node looks for missing ones. After a long partition this reunites the two halves.
	lonelyEvery, missingEvery = 200 * time.Millisecond, 5 * time.Second
	// forgetAfter is how long a dead node is remembered that does not belong to the cluster. It may have
	// joined just before it died, when Config.Nodes does not have it yet.
	forgetAfter = 30 * time.Second
)

// Linger is the longest time after Close for which goroutines of memberlist may wait for answers. They cannot
// be ended sooner and do nothing more. But a test in virtual time has to wait for them.
const Linger = 5 * time.Second

// Config has the parameters of a Gossip.
type Config struct {
	Self      ids.NodeID
	Transport transport.Transport
	// Nodes returns the known nodes of the cluster. Other nodes are forgotten some time after their death.
	Nodes func() []ids.NodeID
	// Changed is called with each change of another node, one after the other. The first time, old is the
	// zero Member.
	Changed    func(old, now Member)
	Logger     *zap.Logger
	Registerer prometheus.Registerer
}

// Gossip is the gossip of one node. It knows other nodes by their notices, and its own from Say.
type Gossip struct {
	cfg     Config
	conduit *conduit
	list    *memberlist.Memberlist // set by Start
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	said    chan struct{} // capacity 1: the notice has changed
	news    chan struct{} // capacity 1: other nodes have changed

	publishing chan struct{} // a semaphore: calls of UpdateNode must not overlap, and wait for a timer

	// memberlist calls this package under its own lock, which comes before mu. So memberlist is never called
	// with mu held.
	mu      sync.Mutex
	notice  Notice                // guarded by mu
	members map[ids.NodeID]Member // guarded by mu: without this node
	changed []ids.NodeID          // guarded by mu: the nodes for which Changed has to be called
	// unknown are dead nodes that do not belong to the cluster, with the time since when. Guarded by mu.
	unknown map[ids.NodeID]time.Time
}

// New makes a gossip and installs its handlers. So it must be called before the transport starts.
func New(cfg Config, notice Notice) *Gossip {
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	g := &Gossip{
		cfg: cfg, notice: notice, members: map[ids.NodeID]Member{},
		said: make(chan struct{}, 1), news: make(chan struct{}, 1), publishing: make(chan struct{}, 1),
	}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.conduit = newConduit(g.ctx, cfg.Transport, cfg.Self)
	if cfg.Registerer != nil {
		for _, alive := range []bool{true, false} {
			state := map[bool]string{true: "alive", false: "dead"}[alive]
			cfg.Registerer.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
				Name: "pontoon_gossip_members", ConstLabels: prometheus.Labels{"state": state},
				Help: "Other nodes, by gossip state.",
			}, func() float64 { return g.count(alive) }))
		}
	}
	return g
}

// Start begins the gossip. The transport must run.
func (g *Gossip) Start() error {
	c := memberlist.DefaultLANConfig()
	c.Name, c.Transport = strconv.FormatUint(uint64(g.cfg.Self), 16), g.conduit
	c.ProbeInterval, c.ProbeTimeout, c.GossipInterval, c.TCPTimeout = probeEvery, probeTimeout, spreadEvery, syncTimeout
	c.SuspicionMult = 3
	// memberlist slows its probes down when they fail, by default to an eighth. Here the limit is half,
	// because in a cluster of two nodes every failed probe looks like a fault of the prober.
	c.AwarenessMaxMultiplier = 2
	c.DisableTcpPings = true // streams use the same connections as packets
	c.EnableCompression = false
	c.Delegate, c.Events = delegate{g}, events{g}
	var err error
	if c.Logger, err = zap.NewStdLogAt(g.cfg.Logger.Named("gossip"), zap.DebugLevel); err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	list, err := memberlist.Create(c)
	clock.Align() // with the tickers that memberlist has just started
	if err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	g.list = list
	g.wg.Go(g.runNews)
	g.wg.Go(g.runJoins)
	return nil
}

// Close ends the gossip without a message to other nodes. They notice it like any death. Changed is not
// called any more. See Linger.
func (g *Gossip) Close() error {
	g.cancel()
	g.wg.Wait()
	if g.list == nil {
		return nil
	}
	return g.list.Shutdown()
}

// Say changes this node's notice. It does not wait until other nodes have it.
func (g *Gossip) Say(n Notice) {
	g.mu.Lock()
	same := reflect.DeepEqual(g.notice, n)
	g.notice = n
	g.mu.Unlock()
	if !same {
		tasks.Signal(g.said)
	}
}

// publish passes the notice to memberlist.
func (g *Gossip) publish() {
	g.publishing <- struct{}{}
	defer func() { <-g.publishing }()
	// The timeout is minimal because UpdateNode would wait until the notice has spread. It spreads without the wait as well.
	_ = g.list.UpdateNode(time.Nanosecond)
}

// exchange makes this node and another one share everything that they know.
func (g *Gossip) exchange(n ids.NodeID) error {
	_, err := g.list.Join([]string{strconv.FormatUint(uint64(n), 16) + "/" + address(n).String()})
	return err
}

// Member returns what is known of another node.
func (g *Gossip) Member(n ids.NodeID) (m Member, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m, ok = g.members[n]
	return m, ok
}

// Members returns what is known of all other nodes, sorted by id.
func (g *Gossip) Members() []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.SortedFunc(maps.Values(g.members), func(a, b Member) int { return cmp.Compare(a.Node, b.Node) })
}

func (g *Gossip) count(alive bool) (n float64) {
	for _, m := range g.Members() {
		if m.Alive == alive {
			n++
		}
	}
	return n
}

// runNews spreads changes of the own notice, and calls Changed for those of other nodes.
func (g *Gossip) runNews() {
	told := map[ids.NodeID]Member{}
	for {
		select {
		case <-g.ctx.Done():
			return
		case <-g.said:
			g.publish()
		case <-g.news:
			g.mu.Lock()
			changed := g.changed
			g.changed = nil
			g.mu.Unlock()
			for _, n := range changed {
				now, _ := g.Member(n)
				if old := told[n]; now.Node != 0 && !reflect.DeepEqual(old, now) {
					told[n] = now
					g.cfg.Changed(old, now)
				}
			}
		}
	}
}

// runJoins looks for missing nodes.
func (g *Gossip) runJoins() {
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		select {
		case <-g.ctx.Done():
			return
		case <-t.C:
		}
		missing := g.missing()
		if len(missing) > 0 {
			// It joins one of them at a time. The others come with it, or are next.
			_ = g.exchange(missing[rand.IntN(len(missing))])
		}
		if len(missing) > 0 && g.count(true) == 0 {
			t.Reset(lonelyEvery)
		} else {
			t.Reset(missingEvery)
		}
	}
}

// missing returns the nodes of the cluster that are not known to live. It forgets dead nodes that no longer
// belong to the cluster.
func (g *Gossip) missing() (out []ids.NodeID) {
	nodes := g.cfg.Nodes()
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, n := range nodes {
		if n != g.cfg.Self && !g.members[n].Alive {
			out = append(out, n)
		}
	}
	was := g.unknown
	g.unknown = map[ids.NodeID]time.Time{}
	for n, m := range g.members {
		if m.Alive || slices.Contains(nodes, n) {
			continue
		}
		since, known := was[n]
		if !known {
			since = time.Now()
		}
		if time.Since(since) < forgetAfter {
			g.unknown[n] = since
		} else {
			delete(g.members, n)
		}
	}
	return out
}

// events gets memberlist's events, under memberlist's lock.
type events struct{ g *Gossip }

// NotifyJoin implements memberlist.EventDelegate.
func (e events) NotifyJoin(n *memberlist.Node) { e.g.note(n, true) }

// NotifyUpdate implements memberlist.EventDelegate.
func (e events) NotifyUpdate(n *memberlist.Node) { e.g.note(n, true) }

// NotifyLeave implements memberlist.EventDelegate.
func (e events) NotifyLeave(n *memberlist.Node) { e.g.note(n, false) }

func (g *Gossip) note(n *memberlist.Node, alive bool) {
	id, err := parseAddress(n.Address())
	if err != nil || id == g.cfg.Self {
		return
	}
	notice, err := decodeNotice(n.Meta)
	if err != nil {
		g.cfg.Logger.Warn("failed to decode a node's gossip metadata", zap.Stringer("node", id), zap.Error(err))
	}
	g.mu.Lock()
	g.members[id] = Member{Node: id, Alive: alive, Notice: notice}
	g.changed = append(g.changed, id)
	g.mu.Unlock()
	tasks.Signal(g.news)
}

// delegate answers memberlist's questions.
type delegate struct{ g *Gossip }

// NodeMeta implements memberlist.Delegate.
func (d delegate) NodeMeta(limit int) []byte {
	d.g.mu.Lock()
	defer d.g.mu.Unlock()
	return d.g.notice.encode(limit)
}

// The rest of memberlist.Delegate is for messages of the application. Pontoon has none.

// NotifyMsg implements memberlist.Delegate.
func (delegate) NotifyMsg([]byte) {}

// GetBroadcasts implements memberlist.Delegate.
func (delegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate.
func (delegate) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (delegate) MergeRemoteState([]byte, bool) {}
