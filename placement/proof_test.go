package placement

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const testRoundTrip = 2 * time.Millisecond

// slowLink is a client's transport on a network that is slow enough for pacing.
type slowLink struct {
	transport.Transport
	meter    pace.Meter
	noProofs atomic.Bool // its calls for vouches fail
}

func (l *slowLink) Pace() *pace.Meter { return &l.meter }

func (l *slowLink) Go(ctx context.Context, to ids.NodeID, m transport.Method, b []byte, done func([]byte, error)) {
	if m == transport.MethodProve && l.noProofs.Load() {
		done(nil, transport.ErrNotSent)
		return
	}
	l.Transport.Go(ctx, to, m, b, done)
}

// newSlowCluster returns a cluster whose clients have learned the sequencer's authority.
func newSlowCluster(t *testing.T, nodes int) (c *cluster, links []*slowLink) {
	c = newCluster(t, nodes, ProofQuorum)
	for _, n := range c.nodes {
		link := &slowLink{Transport: n.net}
		link.meter.Observe(1, testRoundTrip)
		cfg := n.client.cfg
		cfg.Transport, cfg.Incarnation = link, cfg.Incarnation+1
		c.must(n.client.Close())
		var err error
		n.client, err = NewClient(cfg)
		c.must(err)
		n.client.Start()
		links = append(links, link)
	}
	for _, n := range c.nodes {
		n.take(t, 1)
	}
	return c, links
}

// Revisions take one round trip on every node, because the proof runs beside the exchange.
func TestProofBesideExchange(t *testing.T) {
	for _, nodes := range []int{2, 3, 5, 7} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, _ := newSlowCluster(t, nodes)
				for _, n := range c.nodes {
					began := time.Now()
					if n.take(t, 1); time.Since(began) != testRoundTrip {
						t.Errorf("node %v waited %v", n.id, time.Since(began))
					}
				}
			})
		})
	}
}

// A node that cannot collect vouches uses no unproven revision, and then lets the sequencer prove.
func TestProofFallsBackOnSequencer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, links := newSlowCluster(t, 5)
		i := (c.sequencer() + 1) % 5
		before := c.nodes[i].take(t, 1).First
		links[i].noProofs.Store(true)
		began := time.Now()
		if got := c.nodes[i].take(t, 1).First; got != before+2 || time.Since(began) > 20*testRoundTrip {
			t.Errorf("revision %d after %d, in %v; want one skipped", got, before, time.Since(began))
		}
	})
}

// A handover neither skips nor repeats a revision, although proofs are in flight.
func TestHandOverWithUnprovenRevisions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newSlowCluster(t, 5)
		var wg sync.WaitGroup
		got := make([][]ids.Revision, 3*len(c.nodes))
		for i := range got {
			wg.Go(func() {
				for range 40 {
					time.Sleep(time.Duration(i) * testRoundTrip / 20)
					got[i] = append(got[i], c.nodes[i%len(c.nodes)].take(t, 1).First)
				}
			})
		}
		time.Sleep(10 * testRoundTrip)
		s := c.sequencer()
		c.must(c.nodes[s].service.TransferTo(t.Context(), c.nodes[(s+1)%5].id))
		wg.Wait()
		all := slices.Sorted(slices.Values(slices.Concat(got...)))
		for i := range all {
			if all[i] != all[0]+ids.Revision(i) {
				t.Fatalf("revision %d follows %d", all[i], all[i-1])
			}
		}
	})
}
