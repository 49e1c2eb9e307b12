package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// fenceAndCreate fences a prefix under writers, and creates keys in a series, during the faults.
func (r *swarmRun) fenceAndCreate() {
	round := 0
	r.every(10*time.Second, func(ctx context.Context, n *Node, _ *rand.Rand) {
		round++
		if wrong, _ := createInSeries(ctx, r.at(n), round, 3); wrong != "" {
			r.errorf("%s", wrong)
		}
		var writers []endpoint
		for _, writer := range r.c.all() {
			if writer.Up() || !writer.leaves() { // a removed node may not know it yet
				writers = append(writers, r.at(writer))
			}
		}
		if wrong, _ := fenceUnderWriters(ctx, r.at(n), writers, round); wrong != "" {
			r.errorf("%s", wrong)
		}
	})
}

// sendStaleTokens closes and opens a prefix with growing fencing tokens, and tries tokens below the last acknowledged one.
func (r *swarmRun) sendStaleTokens() {
	put := func(ctx context.Context, n *Node, token uint64) error {
		set := &pontoonpb.SettingRecord{Name: gate.ClosedSetting + "tokens", FencingToken: token}
		if token%2 == 0 {
			set.Value = closedPrefix("tokens/")
		}
		return errorOf(r.at(n).admin().SettingPut(ctx, set))
	}
	sent, acked := uint64(2), uint64(2)
	r.expect(servedWithin, "a fencing token is stored", func(ctx context.Context) error { return put(ctx, r.anyNode(), sent) })
	r.every(5*time.Second, func(ctx context.Context, n *Node, _ *rand.Rand) {
		if put(ctx, n, acked-1) == nil {
			r.errorf("the fencing token %d is accepted after %d", acked-1, acked)
		}
		sent++
		if err := put(ctx, n, sent); err == nil {
			acked = sent
		} else if errors.Is(err, gate.ErrStaleToken) {
			r.errorf("the latest fencing token %d is rejected", sent)
		}
	})
}

// removeLiveNode removes a node that is only partitioned, and fences a prefix. The node then first reaches the peers that
// cannot tell it of its removal.
func (r *swarmRun) removeLiveNode() {
	const key = "moved/away"
	r.shortStorm(r.faults)
	r.expect(repairedWithin, "every range can lose a node", func(context.Context) error { return r.toleratesStop(nil, nil) })
	n := r.anyNode()
	r.expect(servedWithin, "the node caches the route", func(ctx context.Context) error {
		return errorOf(r.at(n).kv().Range(ctx, &pb.RangeRequest{Key: []byte(key)}))
	})
	r.c.mayEnd(n.index)
	r.c.Partition([]int{n.index})
	r.expect(repairedWithin, "the member is removed", func(context.Context) error {
		return r.c.trySetState(r.anyNode().index, n.index, pontoonpb.NodeState_NODE_GONE)
	})
	r.expect(repairedWithin, "the prefix is fenced", func(ctx context.Context) error {
		return errorOf(r.at(r.anyNode()).admin().SettingPut(ctx, fenceOf("away", key)))
	})
	for _, d := range r.c.raft.ranges() {
		for _, peer := range r.c.staying() {
			if _, hasReplica := d.On(peer.id); d.ID == ids.PlacementRange && !hasReplica {
				r.c.Mend(n.index, peer.index)
				r.c.Mend(peer.index, n.index)
			}
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if resp, err := r.at(n).kv().Put(ctx, &pb.PutRequest{Key: []byte(key)}); err == nil {
		r.errorf("the removed node acknowledges a put behind the fence, at revision %d", resp.Header.Revision)
	}
	r.c.HealNetwork()
	r.checkServed(r.c.without(n.id))
	for range r.rng.IntN(3) { // a service manager restarts it
		r.shutDown(n)
		r.c.Restart(n.index)
		r.expect(servedWithin, "the removed node exits", func(context.Context) error {
			if n.Up() {
				return fmt.Errorf("node %d is running", n.index)
			}
			return nil
		})
	}
	r.c.lose(n.index)
	n.destroyed.Store(true)
	r.c.Join()
	r.expect(repairedWithin, "its replicas are replaced", r.caughtUp)
}

// fenceUnderWriters checks that a read after a confirmed fence sees every put that is ever acknowledged.
func fenceUnderWriters(ctx context.Context, at endpoint, writers []endpoint, round int) (wrong string, _ error) {
	key, acked := fmt.Sprintf("moved/%d/", round), make([]int64, len(writers))
	var wg sync.WaitGroup
	for i, w := range writers {
		wg.Go(func() {
			for range 10 {
				resp, err := w.kv().Put(ctx, &pb.PutRequest{Key: []byte(key)})
				if err != nil {
					return
				}
				acked[i] = resp.Header.Revision
				time.Sleep(30 * time.Millisecond)
			}
		})
	}
	var last *pb.RangeResponse
	_, err := at.admin().SettingPut(ctx, fenceOf(fmt.Sprint(round), key))
	if err == nil {
		last, err = at.kv().Range(ctx, &pb.RangeRequest{Key: []byte(key)})
	}
	if wg.Wait(); err == nil && slices.Max(acked) > last.Header.Revision {
		wrong = fmt.Sprintf("puts at %v are acknowledged, but the fence was confirmed at %d", acked, last.Header.Revision)
	}
	return wrong, err
}

func fenceOf(name, prefix string) *pontoonpb.SettingRecord {
	value, _ := json.Marshal(gate.Fence{Spans: []gate.Span{gate.Prefix(prefix)}})
	return &pontoonpb.SettingRecord{Name: gate.FenceSetting + name, Value: value}
}

func adopterPut(key string, value []byte) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: value}}}
}

// createInSeries checks that the keys of a series appear in order, and at least those that its response reports.
func createInSeries(ctx context.Context, at endpoint, round, keys int) (wrong string, _ error) {
	prefix, steps := fmt.Sprintf("adopted/%d/", round), make([][]*pb.RequestOp, keys)
	for i := range steps {
		steps[i] = append(steps[i], adopterPut(fmt.Sprintf("%s%02d", prefix, i), nil))
	}
	resp, err := at.kv().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{adopterPut(gate.StatePrefix+"test", nil), gate.Series(steps)}})
	if err != nil {
		return "", err
	}
	got, err := at.kv().Range(ctx, &pb.RangeRequest{Key: []byte(prefix), RangeEnd: gate.Prefix(prefix).End})
	if err != nil {
		return "", err
	}
	done, before := len(gate.StepsDone(resp)), resp.Header.Revision
	ok := len(got.Kvs) >= done
	for i, kv := range got.Kvs {
		ok, before = ok && string(kv.Key) == fmt.Sprintf("%s%02d", prefix, i) && kv.CreateRevision > before, kv.CreateRevision
	}
	if !ok {
		wrong = fmt.Sprintf("a series reports %d steps, and has created %v", done, got.Kvs)
	}
	if done < len(steps) {
		err = fmt.Errorf("the series ends after %d steps", done)
	}
	return wrong, err
}

// hideCopies closes one prefix after another as an adopter does. No node may read it once the adopter would write.
func (r *swarmRun) hideCopies() {
	var round uint64
	var hidden time.Time // when both settings of the round were stored
	r.every(3*time.Second, func(ctx context.Context, n *Node, _ *rand.Rand) {
		if !hidden.IsZero() {
			if time.Since(hidden) < gate.RecentFor+time.Second {
				return
			}
			if _, err := r.at(n).kv().Range(ctx, &pb.RangeRequest{Key: fmt.Appendf(nil, "partial/%d/k", round)}); err == nil {
				r.errorf("the partial copy of round %d is read", round)
			}
		}
		round++
		hidden = time.Time{}
		for _, set := range []*pontoonpb.SettingRecord{
			{Name: gate.PartialSetting + "hidden", Value: []byte(gate.PartialValue), FencingToken: round},
			{Name: gate.ClosedSetting + "hidden", Value: closedPrefix(fmt.Sprintf("partial/%d/", round)), FencingToken: round},
		} {
			if errorOf(r.at(n).admin().SettingPut(ctx, set)) != nil {
				return
			}
		}
		hidden = time.Now()
	})
}
