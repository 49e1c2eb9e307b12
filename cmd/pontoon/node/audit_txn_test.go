package node

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// startServing runs a cluster in real time, and returns a client for each node. Its peers are connected in memory.
func startServing(t testing.TB, count int, configure func(*Config)) (nodes []*Node, clients []*clientv3.Client) {
	net := simnet.New(simnet.Options{LivenessTimeout: 10 * time.Second})
	t.Cleanup(net.Close)
	var members []Member
	for i := range count {
		members = append(members, Member{Name: fmt.Sprint("n", i+1), PeerURLs: []string{fmt.Sprintf("http://10.0.0.%d:2380", i+1)}})
	}
	for _, m := range members {
		c := Default()
		c.Name, c.DataDir, c.InitialCluster = m.Name, t.TempDir(), members
		c.AdvertisePeerURLs = []url.URL{*checked(url.Parse(m.PeerURLs[0]))}
		c.ListenClientURLs = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
		c.Transport = func(p TransportParams) (PeerTransport, error) {
			return net.Join(p.Self, p.Incarnation, simnet.WithDisk(p.DiskID)), nil
		}
		configure(&c)
		n := checked(New(c))
		t.Cleanup(func() { _ = n.Close() })
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		if err := n.Start(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range nodes {
		<-n.Ready()
		client := checked(clientv3.New(clientv3.Config{Endpoints: []string{n.ClientAddr()}, Logger: zap.NewNop()}))
		t.Cleanup(func() { _ = client.Close() })
		clients = append(clients, client)
	}
	return nodes, clients
}

// auditRecords returns the records that a request finds on some nodes.
func auditRecords(ctx context.Context, r *pontoonpb.AuditRequest, nodes ...*Node) (all []audit.Record) {
	for _, n := range nodes {
		for _, line := range checked(n.audit.Read(ctx, r)).Lines {
			var record audit.Record
			if err := json.Unmarshal(line, &record); err != nil {
				panic(err)
			}
			all = append(all, record)
		}
	}
	return all
}

// randomTxn returns a Txn over all ranges, whose compares fail about half of the time. Some have enough long keys to need
// several lines.
func randomTxn(rng *rand.Rand, depth int) clientv3.Op {
	key := func() string { return fmt.Sprintf("%c/%d", 'a'+rng.IntN(26), rng.IntN(8)) }
	branch := func() (ops []clientv3.Op) {
		if rng.IntN(30) == 0 {
			for i := range 100 {
				ops = append(ops, clientv3.OpPut(fmt.Sprintf("%s/%0300d", key(), i), "v"))
			}
			return ops
		}
		for range rng.IntN(7) {
			switch choice, k := rng.IntN(12), key(); {
			case choice == 0:
				ops = append(ops, clientv3.OpGet(k))
			case choice == 1:
				ops = append(ops, clientv3.OpDelete(k, clientv3.WithPrevKV()))
			case choice == 2:
				ops = append(ops, clientv3.OpDelete(k[:2], clientv3.WithPrefix()))
			case choice < 5 && depth > 0:
				ops = append(ops, randomTxn(rng, depth-1))
			default:
				ops = append(ops, clientv3.OpPut(k, "v"))
			}
		}
		return ops
	}
	exists := clientv3.Compare(clientv3.Version(key()), ">", 0)
	return clientv3.OpTxn([]clientv3.Cmp{exists}, branch(), branch())
}

// TestAuditMatchesEvents compares the log with what a watcher of all keys saw, on more nodes than replicas.
//
//longtest:search
func TestAuditMatchesEvents(t *testing.T) {
	seed := longtest.NextSeed(t)
	t.Log("seed", seed)
	nodes, clients := startServing(t, 4, func(c *Config) {
		c.FS, c.CacheBytes, c.MemTableBytes = vfs.NewMem(), 1<<20, 4<<20
		c.Audit, c.Replicas, c.InitialSplits = audit.Writes, 3, [][]byte{[]byte("h"), []byte("p")}
	})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	watch := clients[0].Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(1))
	var wg sync.WaitGroup
	for i, client := range clients {
		rng := rand.New(rand.NewPCG(seed, uint64(i)))
		wg.Go(func() {
			for range 100 {
				patience := time.Minute
				if rng.IntN(20) == 0 {
					patience = time.Duration(rng.IntN(3000)) * time.Microsecond
				}
				ctx, cancel := context.WithTimeout(ctx, patience)
				_, _ = client.Do(ctx, randomTxn(rng, 2)) // a Txn with duplicate keys fails
				cancel()
			}
		})
	}
	wg.Wait()
	last := checked(clients[0].Put(ctx, "end", "")).Header.Revision
	var events []*clientv3.Event
	for len(events) == 0 || events[len(events)-1].Kv.ModRevision < last {
		resp, ok := <-watch
		if !ok || resp.Err() != nil {
			t.Fatalf("the watch has ended: %v", resp.Err())
		}
		events = append(events, resp.Events...)
	}
	if len(events) < 300 {
		t.Fatalf("only %d events", len(events))
	}
	// A call whose client has left may be recorded later.
	for {
		err := compareWithEvents(auditRecords(ctx, &pontoonpb.AuditRequest{Limit: 100_000}, nodes...), events)
		if err == nil {
			return
		}
		if deadline, _ := ctx.Deadline(); time.Until(deadline) < time.Minute {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
	}
}

// compareWithEvents returns an error unless the records explain every event, and every recorded put has its event.
func compareWithEvents(records []audit.Record, events []*clientv3.Event) error {
	type put struct {
		key      string
		revision int64
	}
	happened := map[put]bool{}
	for _, e := range events {
		if e.Type == clientv3.EventTypePut {
			happened[put{string(e.Kv.Key), e.Kv.ModRevision}] = true
		}
	}
	keysAt := map[int64][]audit.Key{}
	var uncertain []audit.Key
	wrote := map[int64]bool{} // the revisions of records with a put, which no other call can share
	for _, r := range records {
		switch r.Outcome {
		case audit.Unknown:
			uncertain = append(uncertain, r.Keys...)
		case "":
			keysAt[r.Revision] = append(keysAt[r.Revision], r.Keys...)
			for _, k := range r.Keys {
				if k.Op != audit.OpPut {
					continue
				}
				if !happened[put{k.Key, r.Revision}] {
					return fmt.Errorf("the put of %q at revision %d has a record, but no event", k.Key, r.Revision)
				}
				wrote[r.Revision] = true
			}
		}
	}
	for _, e := range events {
		explains := func(k audit.Key) bool {
			if e.Type == clientv3.EventTypePut {
				return k.Op == audit.OpPut && k.Key == string(e.Kv.Key)
			}
			return k.Op == audit.OpDelete && ids.UserSpan([]byte(k.Key), []byte(k.End)).Overlaps(ids.UserSpan(e.Kv.Key, nil))
		}
		revision := e.Kv.ModRevision
		mayBeUnknown := !wrote[revision] && slices.ContainsFunc(uncertain, explains)
		if !mayBeUnknown && !slices.ContainsFunc(keysAt[revision], explains) {
			return fmt.Errorf("the %v of %q at revision %d is not in its record: %v", e.Type, e.Kv.Key, revision, keysAt[revision])
		}
	}
	return nil
}

// BenchmarkAuditCost compares the throughput of two clusters of three nodes, of which one audits writes. They take short
// turns, so that both see the same machine. "cost-%" is the share of the throughput that auditing takes.
func BenchmarkAuditCost(b *testing.B) {
	for _, keys := range []int{1, 128} {
		b.Run(fmt.Sprint("keys=", keys), func(b *testing.B) {
			_, plain := startServing(b, 3, func(c *Config) { c.Audit = audit.Off })
			_, audited := startServing(b, 3, func(c *Config) { c.Audit = audit.Writes })
			requests := max(20_000/keys, 1000)
			var plainTime, auditedTime time.Duration
			for b.Loop() {
				plainTime += timeWrites(b, plain, requests, keys)
				auditedTime += timeWrites(b, audited, requests, keys)
				auditedTime += timeWrites(b, audited, requests, keys)
				plainTime += timeWrites(b, plain, requests, keys)
			}
			b.ReportMetric(float64(2*b.N*requests)/plainTime.Seconds(), "unaudited-requests/s")
			b.ReportMetric(100*(1-plainTime.Seconds()/auditedTime.Seconds()), "cost-%")
		})
	}
}

// timeWrites returns how long 100 callers need for a number of puts, or of Txns with several puts.
func timeWrites(b *testing.B, clients []*clientv3.Client, requests, keys int) time.Duration {
	value := string(make([]byte, 256))
	var started atomic.Int64
	var wg sync.WaitGroup
	begun := time.Now()
	for caller := range 100 {
		var puts []clientv3.Op
		for i := range keys {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("/registry/pods/default/web-%03d-%03d", caller, i), value))
		}
		op := puts[0]
		if keys > 1 {
			op = clientv3.OpTxn(nil, puts, nil)
		}
		wg.Go(func() {
			for started.Add(1) <= int64(requests) {
				if _, err := clients[caller%len(clients)].Do(b.Context(), op); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	return time.Since(begun)
}
