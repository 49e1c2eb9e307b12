package placement

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/internal/session"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// This test runs in real time, because virtual time stands still while a goroutine waits for a mutex.
func TestExchangesIgnoreCatalogLock(t *testing.T) {
	c, _ := newSlowCluster(t, 3)
	query, err := proto.Marshal(&pontoonpb.PlacementCall{
		Kind: &pontoonpb.PlacementCall_Query{Query: &pontoonpb.BookQuery{Nodes: true}},
	})
	c.must(err)
	for _, n := range c.nodes {
		n.service.mu.Lock()
		defer n.service.mu.Unlock()
	}
	for _, n := range c.nodes {
		for _, other := range c.nodes { // a query on the same stream must not hold up the exchange
			if other != n {
				n.net.Go(t.Context(), other.id, transport.MethodPlacement, query, func([]byte, error) {})
			}
		}
		done := make(chan exchange.Result, 1)
		go n.client.Join(exchange.Join{Want: 1, Auth: exchange.Internal, Done: func(a exchange.Result) { done <- a }})
		select {
		case a := <-done:
			c.must(a.Err)
		case <-time.After(time.Minute):
			t.Fatalf("an exchange of node %v waits for the catalog", n.id)
		}
	}
}

// BenchmarkExchangeCeiling measures how many exchanges of a hundred nodes one core serves, with decoding and encoding
// but without the transport.
func BenchmarkExchangeCeiling(b *testing.B) {
	const nodes = 100
	c := newCluster(b, 1, ProofQuorum)
	c.nodes[0].take(b, 1)
	server, epoch := &c.nodes[0].service.seq, c.nodes[0].client.Known()
	request := func(i int) []byte {
		payload, err := session.EncodeRequest(&sequencer.Request{
			Session: sequencer.SessionID{Node: ids.NodeID(2 + i%nodes), N: 1},
			Seq:     uint64(i / nodes), Epoch: epoch, Wanted: 1, AuthLeast: exchange.Internal, Local: true,
		})
		c.must(err)
		return payload
	}
	payloads := make([][]byte, b.N)
	for i := range payloads {
		payloads[i] = request(i)
	}
	done := make(chan struct{}, 1)
	reply := func([]byte, error) { done <- struct{}{} }
	b.ResetTimer()
	for _, p := range payloads {
		server.handle(0, p, reply)
		<-done
	}
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "exchanges/s")
	server.with(func(m *sequencer.Machine) {
		if stats, _, _ := m.Stats(); stats.Exchanges < uint64(b.N) {
			b.Errorf("%d of %d exchanges were served", stats.Exchanges, b.N)
		}
	})
}
