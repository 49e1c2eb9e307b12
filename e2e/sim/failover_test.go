package sim

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestFailoverAfterIdleness: the node of the sequencer, which also leads the ranges, fails while nothing
// happens. The others serve puts as soon as they would under load.
func TestFailoverAfterIdleness(t *testing.T) {
	longtest.Skip(t)
	for name, fail := range map[string]func(c *Cluster, i int){
		"killed": func(c *Cluster, i int) { c.Node(i).Kill() }, "black hole": (*Cluster).Isolate,
	} {
		for _, proof := range []node.SequencerProof{node.ProofQuorum, node.ProofLease} {
			t.Run(name+", "+string(proof), func(t *testing.T) {
				var all []time.Duration
				seeds(t, func(t *testing.T, seed uint64) {
					c := New(t, Options{Seed: seed, Proof: proof})
					for i := range 8 {
						time.Sleep(20*time.Second + time.Duration(seed+uint64(i)*7919)%time.Second)
						s := c.Sequencer()
						fail(c, s)
						all = append(all, c.Eventually(10*time.Second, "puts", func() error {
							ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
							defer cancel()
							req := &pb.PutRequest{Key: []byte(Key(3 * i)), Value: []byte("v")}
							_, err := c.Node(s%3+1).KV().Put(ctx, req)
							return err
						}))
						c.HealNetwork()
						if !c.Node(s).Up() {
							c.Node(s).Restart()
						}
						c.AwaitReady(readyWithin)
					}
				})
				// One in five takes more than two seconds, as under load.
				sum := time.Duration(0)
				for _, d := range all {
					sum += d
				}
				mean := sum / time.Duration(len(all))
				t.Logf("puts work again after %v on average: %v", mean, all)
				if mean > 2300*time.Millisecond {
					t.Error("that is too long")
				}
			})
		}
	}
}
