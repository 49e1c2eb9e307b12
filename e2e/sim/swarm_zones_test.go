package sim

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

var swarmZonesFlag = flag.Bool("sim.zones", false, "give every seed of TestSwarm three zones, and more nodes than replicas")

// drawZones puts some of the clusters that have more nodes than replicas into three zones.
func (s *swarm) drawZones() {
	rng := rand.New(rand.NewPCG(s.opt.Seed, 67))
	if *swarmZonesFlag {
		s.opt.Nodes, s.opt.Replicas = max(s.opt.Nodes, oneOf(rng, 5, 6)), 3
	}
	if *swarmZonesFlag || s.opt.Replicas > 1 && s.opt.Replicas < s.opt.Nodes && rng.IntN(3) == 0 {
		s.on["zones"], s.names = true, append(s.names, "zones")
	}
}

// followerUse counts the calls that followers have served for other nodes of their zone, or for a saturated leader.
type followerUse struct {
	cluster                     atomic.Pointer[Cluster]
	gets, parts, feeds, history atomic.Int64
}

// attach puts a node into one of three zones, and counts its calls.
func (u *followerUse) attach(i int, cfg *node.Config) {
	cfg.Labels["zone"] = fmt.Sprint(i % 100 % 3) // a copy is in the zone of its original
	open := cfg.Transport
	cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
		t, err := open(p)
		return followerUseTransport{t, u}, err
	}
}

func (u *followerUse) report(t *testing.T) {
	t.Logf("remote followers served %d batches of gets, %d other reads, %d feeds and %d reads of history",
		u.gets.Load(), u.parts.Load(), u.feeds.Load(), u.history.Load())
}

// counter returns the counter for a call, or nil unless it reads at a follower.
func (u *followerUse) counter(to ids.NodeID, m transport.Method, payload []byte) *atomic.Int64 {
	follows := func(id uint64) bool {
		c := u.cluster.Load()
		if c == nil || id == 0 {
			return false
		}
		leader := c.Leader(ids.RangeID(id))
		return leader != 0 && c.Node(leader).ID() != to
	}
	switch m {
	case transport.MethodGets:
		if call := (&pontoonpb.GetsCall{}); proto.Unmarshal(payload, call) == nil && call.Leader != 0 {
			return &u.gets
		}
	case transport.MethodRange:
		call := &pontoonpb.RangeCall{}
		if proto.Unmarshal(payload, call) == nil && call.Leader != 0 && (call.Start == nil || string(call.Start) != string(call.End)) {
			return &u.parts // the empty span would be a health check
		}
	case transport.MethodFeed:
		switch call := (&pontoonpb.FeedCall{}); {
		case proto.Unmarshal(payload, call) != nil:
		case follows(call.Open.GetRangeId()):
			return &u.feeds
		case follows(max(call.Versions.GetRangeId(), call.History.GetRangeId(), call.Previous.GetRangeId())):
			return &u.history
		}
	}
	return nil
}

type followerUseTransport struct {
	node.PeerTransport
	use *followerUse
}

func (t followerUseTransport) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	served := t.use.counter(to, m, payload)
	t.PeerTransport.Go(ctx, to, m, payload, func(reply []byte, err error) {
		if served != nil && err == nil {
			served.Add(1)
		}
		done(reply, err)
	})
}
