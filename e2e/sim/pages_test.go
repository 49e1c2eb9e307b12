package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// pages is a store that is listed in pages. It has the revisions at which each key was put (even index) and
// deleted (odd), in turns.
type pages struct {
	c    *Cluster
	rng  *rand.Rand
	keys [][]int64
	last int64 // revision
}

func (p *pages) key(i int) []byte { return fmt.Appendf(nil, "/page/%05d", i) }

func (p *pages) live(i int, at int64) bool {
	n, found := slices.BinarySearch(p.keys[i], at)
	if found {
		n++
	}
	return n%2 == 1
}

// flip puts those of some keys that are not there, and deletes the others, in one transaction.
func (p *pages) flip(which ...int) {
	txn := &pb.TxnRequest{}
	for _, i := range which {
		op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: p.key(i)}}}
		if p.live(i, p.last) {
			del := &pb.DeleteRangeRequest{Key: p.key(i)}
			op = &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: del}}
		}
		txn.Success = append(txn.Success, op)
	}
	r, err := p.c.Node(1+p.rng.IntN(3)).KV().Txn(context.Background(), txn)
	p.c.must(err)
	p.last = r.Header.Revision
	for _, i := range which {
		p.keys[i] = append(p.keys[i], p.last)
	}
}

// list reads a page at any node, and compares it with the keys that must be there.
func (p *pages) list(from, to int, limit, at int64) {
	req := &pb.RangeRequest{Key: p.key(from), RangeEnd: p.key(to), Limit: limit, Revision: at, KeysOnly: true}
	through := 1 + p.rng.IntN(3)
	r, err := p.c.Node(through).KV().Range(context.Background(), req)
	p.c.must(err)
	if at == 0 {
		at = p.last
	}
	var want []string
	count := int64(0)
	for i := from; i < to; i++ {
		if p.live(i, at) {
			if count++; count <= limit {
				want = append(want, string(p.key(i)))
			}
		}
	}
	var got []string
	for _, kv := range r.Kvs {
		got = append(got, string(kv.Key))
	}
	if r.Count != count || r.More != (count > limit) || !slices.Equal(got, want) {
		p.c.t.Fatalf("node %d, keys %d to %d, limit %d, revision %d: %d keys of %d, want %d of %d; more %v",
			through, from, to, limit, at, len(got), r.Count, len(want), count, r.More)
	}
}

// TestPages lists spans in pages at any node and revision, while keys come and go, ranges are split and
// merged, and history is compacted. Nodes remember counts from page to page, and every one must be exact.
func TestPages(t *testing.T) {
	longtest.Skip(t)
	const keys = 6000
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{
			Seed: seed, Splits: -1,
			Configure: func(_ int, cfg *node.Config) { cfg.Retention = time.Second },
		})
		p := &pages{c: c, rng: rand.New(rand.NewPCG(seed, 1)), keys: make([][]int64, keys)}
		for i := 0; i < keys; i += 100 {
			batch := make([]int, 100)
			for j := range batch {
				batch[j] = i + j
			}
			p.flip(batch...)
		}
		floor := p.last
		for range 60 {
			from, to, at := p.rng.IntN(keys/4), keys-p.rng.IntN(keys/4), p.last-p.rng.Int64N(p.last-floor+1)
			for range 12 {
				limit := 1 + p.rng.Int64N(300)
				p.list(from, to, limit, at)
				if from += int(limit); p.rng.IntN(5) == 0 {
					from, to = p.rng.IntN(keys), p.rng.IntN(keys) // another list, or nothing
				}
				if p.rng.IntN(3) == 0 {
					p.flip(p.rng.IntN(keys))
					p.list(0, keys, 1, 0)
				}
			}
			switch key := string(p.key(p.rng.IntN(keys))); p.rng.IntN(6) {
			case 0, 1:
				_ = c.Split(1, key)
			case 2, 3:
				_ = c.Merge(1, key)
			case 4:
				if at == floor {
					continue
				}
				floor = at
				_, err := c.Node(2).KV().Compact(context.Background(), &pb.CompactionRequest{Revision: floor})
				c.must(err)
				// the history goes at some moment
				time.Sleep(time.Duration(p.rng.Int64N(int64(5 * time.Second))))
			}
		}
	})
}
