package removal

import (
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
)

// Problems returns the alarms for the operator. name returns the name of a node.
func (cs *Claims) Problems(self ids.NodeID, name func(ids.NodeID) string) (out []*pontoonpb.Problem) {
	for _, c := range cs.All() {
		out = append(out, c.Problem(name(self), name(c.By)))
	}
	for _, node := range cs.Sighted() {
		out = append(out, Running(node, name(node)))
	}
	if addrs := cs.twinAddrs(); len(addrs) > 0 {
		out = append(out, Twins(addrs))
	}
	return out
}

// Twins describes a second cluster at these peer addresses.
func Twins(addrs []string) *pontoonpb.Problem {
	return problem.Split.New("a separate cluster with the same configuration runs at " + strings.Join(addrs, ", ") + ", and clients may reach both")
}

// Problem describes a claim of the node named peer about the node named self.
func (c Claim) Problem(self, peer string) *pontoonpb.Problem {
	claim := peer + " rejects " + self + " as removed"
	if c.Fence {
		claim += " by pontoon range recover"
	}
	p := problem.SplitUnconfirmed.On(c.By, claim+", and "+self+" reaches no quorum that could confirm this", "NODE", self)
	if c.Refuted {
		p = problem.SplitRefuted.On(c.By, "the cluster has split: "+claim+", but the quorum of "+self+" still lists it", "NODE", peer)
	}
	p.SinceMs = time.Since(c.Since).Milliseconds()
	return p
}

// Running describes a fenced node that still runs.
func Running(node ids.NodeID, name string) *pontoonpb.Problem {
	text := name + " was declared lost by pontoon range recover, but is running and may serve a separate cluster"
	return problem.SplitByRecovery.On(node, text, "NODE", name)
}

// Register registers the alarm's metric.
func (cs *Claims) Register(reg prometheus.Registerer) {
	reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pontoon_split_peers",
		Help: "Peers that reject this node as removed, and running peers that a range recovery has declared lost.",
	}, func() float64 { return float64(len(cs.All()) + len(cs.Sighted()) + len(cs.twinAddrs())) }))
}
