package sim

// This file has the operator's routine work in TestSwarm: settings, rules, quotas, backups and inspection.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// putSetting forces the change, because the disks of some runs are too tight for the forecast.
func (r *swarmRun) putSetting(ctx context.Context, n *Node, name string, value []byte) error {
	_, err := r.at(n).admin().SettingPut(ctx, &pontoonpb.SettingRecord{Name: name, Value: value, Force: true})
	r.c.Logf("set %s to %s: %v", name, value, err)
	return err
}

func (r *swarmRun) mustPutSetting(name string, value []byte) {
	r.expect(servedWithin, name+" is set", func(ctx context.Context) error { return r.putSetting(ctx, r.anyNode(), name, value) })
}

// changeRules keeps changing the snapshot rate, and the replication factors of the cluster and of some prefixes. The rule
// for "k1" first forbids a node, which leaves its ranges under-replicated if they need all nodes.
func (r *swarmRun) changeRules() {
	prefixes := []string{"", "k0", "k1"}
	r.every(5*time.Second, func(ctx context.Context, n *Node, rng *rand.Rand) {
		factor := min(oneOf(rng, 1, 2, 3, 3, 4, 5, 5), len(r.c.staying()))
		if rng.IntN(4) == 0 {
			factors := map[string]string{"replicas": "", "placementReplicas": ""}
			factors[oneOf(rng, "replicas", "placementReplicas")] = fmt.Sprint(factor | 1)
			var wg sync.WaitGroup // two operators at once, so that one finds the record changed
			wg.Go(func() { r.setBalance(ctx, n, factors) })
			r.setBalance(ctx, n, map[string]string{"snapshotRate": fmt.Sprint(factor << 23)})
			wg.Wait()
			return
		}
		set := rule.Rule{Prefix: oneOf(rng, prefixes...), Replicas: factor}
		if set.Prefix == "k1" {
			r.forbidBriefly(ctx, n, set, oneOf(rng, r.c.staying()...))
		}
		_ = r.putSetting(ctx, n, set.Setting(), set.Value())
	})
	r.atEnd = append(r.atEnd, func() {
		r.mustPutSetting("balance", r.initialBalance())
		for _, prefix := range prefixes {
			r.mustPutSetting((&rule.Rule{Prefix: prefix}).Setting(), nil)
		}
	})
}

func (r *swarmRun) setBalance(ctx context.Context, n *Node, settings map[string]string) {
	_, err := r.at(n).admin().BalanceSet(ctx, &pontoonpb.BalanceSetRequest{Settings: settings, Force: true})
	r.c.Logf("set %v: %v", settings, err)
}

// forbidBriefly sets a strict rule that excludes a node, and gives the planner time to act on it. The caller replaces the
// rule, because it could block a decommission.
func (r *swarmRun) forbidBriefly(ctx context.Context, n *Node, set rule.Rule, excluded *Node) {
	set.Forbid = []string{fmt.Sprint("node=", excluded.index)}
	if r.putSetting(ctx, n, set.Setting(), set.Value()) == nil {
		time.Sleep(2 * time.Second)
	}
}

// initialBalance returns the balance settings with which the cluster began. --replicas is stored among them, so empty
// settings would let the factor follow the declared members, of which a decommission may have left fewer.
func (r *swarmRun) initialBalance() []byte {
	if r.opt.Replicas <= 0 {
		return []byte("{}")
	}
	return fmt.Appendf(nil, `{"replicas":%d}`, r.opt.Replicas)
}

// putInvalidSetting checks that the server rejects a setting that the command line would never send.
func (r *swarmRun) putInvalidSetting(ctx context.Context, n *Node, rng *rand.Rand) {
	field := oneOf(rng, "Replicas", "Replicas", "PlacementReplicas", "RepairAfter", "Tolerance", "MovesPerNode", "SplitLoad")
	name, value := "balance", fmt.Sprintf(`{%q:%s}`, field, oneOf(rng, "-1", "-1", `"many"`, ""))
	switch rng.IntN(6) {
	case 0:
		name, value = (&rule.Rule{Prefix: "k2"}).Setting(), oneOf(rng, `{"prefix":"k2","replicas":-1}`, `{"prefix":"k2","replicas":99}`, "[")
	case 1:
		name, value = (&quota.Quota{Prefix: "k2"}).Setting(), oneOf(rng, `{"keys":-1}`, "[")
	}
	if r.putSetting(ctx, n, name, []byte(value)) == nil {
		r.errorf("node %d accepts the invalid setting %s = %s", n.index, name, value)
	}
}

// limitPrefix puts a quota on a few keys. The ledger checks that it affects no others.
func (r *swarmRun) limitPrefix() {
	q := quota.Quota{Prefix: Key(r.rng.IntN(Keys)) + "/", Limits: oneOf(r.rng, quota.Limits{Keys: 2}, quota.Limits{Bytes: 100})}
	q.Writes, q.Watchers = oneOf[int64](r.rng, 0, 50), oneOf[int64](r.rng, 0, 100)
	q.Reads = 10 * q.Writes
	r.ledger.quotaPrefix = q.Prefix
	r.mustPutSetting(q.Setting(), q.Value())
	r.atEnd = append(r.atEnd, func() {
		r.expect(time.Minute, "the quota is enforced", func(ctx context.Context) error {
			e := r.send(ctx, r.anyNode(), r.newPut(fmt.Sprint(q.Prefix, "new", r.rng.Uint32()), 0))
			if same(e.err, rpctypes.ErrGRPCNoSpace) {
				return nil
			}
			return fmt.Errorf("a put of a new key returns %v", e.err)
		})
	})
}

// scheduleBackups has the cluster back up to a store that sometimes fails.
func (r *swarmRun) scheduleBackups() {
	s := job.ScheduleSetting(place, &job.Schedule{Since: time.Now(), Every: 10 * time.Second, Full: time.Hour, HoldMax: time.Hour})
	r.mustPutSetting(s.Name, s.Value)
	r.atEnd = append(r.atEnd, func() {
		r.store.healthy.Store(true)
		r.backUp(false)
	})
}

// backUp requests a backup, and waits until one has all acknowledged writes. compareBackups restores it.
func (r *swarmRun) backUp(full bool) {
	seen := ids.Revision(r.w.seen())
	request := job.RequestSetting(place, &job.Request{ID: uint64(time.Now().UnixNano()), Full: full})
	r.mustPutSetting(request.Name, request.Value)
	r.expect(repairedWithin, "a backup has all writes", func(ctx context.Context) error {
		refs, err := backups.New(r.store).Backups(ctx)
		if err == nil && (len(refs) == 0 || refs[len(refs)-1].Revision < seen) {
			err = fmt.Errorf("the cluster is at revision %d, and the backups are %v", seen, refs)
		}
		return err
	})
}

// compareBackups restores every backup that the cluster has completed, whichever workload or episode has asked for it.
func (r *swarmRun) compareBackups(events []string) error {
	r.store.healthy.Store(true)
	ctx, a := context.Background(), backups.New(r.store)
	refs, err := a.Backups(ctx)
	if err != nil {
		return err
	}
	for i, ref := range refs {
		at := ref.Revision
		if i == len(refs)-1 {
			at = 0 // a revision would select the first of several backups that have it
		}
		if err := compareRestored(ctx, a, at, events); err != nil {
			return fmt.Errorf("the backup of revision %d, with base %d: %w", ref.Revision, ref.Base, err)
		}
	}
	return nil
}

// takeSnapshots saves snapshots, each of which must have exactly the history up to its revision.
func (r *swarmRun) takeSnapshots() {
	var files [][]byte
	r.every(10*time.Second, func(ctx context.Context, n *Node, rng *rand.Rand) {
		if file, err := n.snapshot(ctx, rand.New(rand.NewPCG(rng.Uint64(), 0))); err == nil {
			files = append(files, file)
		}
	})
	r.copies = append(r.copies, func(events []string) (err error) {
		for _, file := range files {
			err = errors.Join(err, compareFile(file, events))
		}
		return err
	})
}

// inspect makes a request that changes no key. Most of the results are approximate, but none may be an internal error.
func (r *swarmRun) inspect(ctx context.Context, n *Node, rng *rand.Rand) {
	admin, maintenance, id := r.at(n).admin(), r.at(n).maintenance(), uint64(oneOf(rng, r.c.raft.ranges()[1:]...).ID)
	requests := []func() (any, error){
		func() (any, error) { return admin.Overview(ctx, &pontoonpb.OverviewRequest{}) },
		func() (any, error) { return admin.RangeList(ctx, &pontoonpb.RangeListRequest{CountKeys: true}) },
		func() (any, error) { return admin.RangeShow(ctx, &pontoonpb.RangeShowRequest{RangeId: id}) },
		func() (any, error) { return r.checkConcurrently(ctx, admin, id, rng) },
		func() (any, error) { return admin.Keys(ctx, &pontoonpb.KeysRequest{}) },
		func() (any, error) { return admin.Heat(ctx, &pontoonpb.HeatRequest{}) },
		func() (any, error) { return admin.Memory(ctx, &pontoonpb.MemoryRequest{}) },
		func() (any, error) { return admin.Watchers(ctx, &pontoonpb.ActivityRequest{}) },
		func() (any, error) { return maintenance.Alarm(ctx, &pb.AlarmRequest{}) },
		func() (any, error) { return maintenance.Defragment(ctx, &pb.DefragmentRequest{}) },
		func() (any, error) { return maintenance.HashKV(ctx, &pb.HashKVRequest{}) },
		func() (any, error) {
			return pb.NewClusterClient(r.at(n)).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		},
		func() (any, error) { return nil, r.at(n).probe(ctx, "/metrics") },
	}
	resp, err := oneOf(rng, requests...)()
	if status.Code(err) == codes.Internal || err == nil && !r.plausible(ctx, resp, oneOf(rng, r.c.staying()...)) {
		r.errorf("node %d answers with the %T %v, %v", n.index, resp, resp, err)
	}
}

// listTransactions checks that each transaction that holds locks comes with an explanation.
func (r *swarmRun) listTransactions(ctx context.Context, n *Node, _ *rand.Rand) {
	resp, _ := r.at(n).admin().Transactions(ctx, &pontoonpb.ActivityRequest{})
	for _, row := range resp.GetTransactions() {
		if row.State == "" {
			r.errorf("node %d lists the transaction %v", n.index, row)
		}
	}
}

// previewSplit lets the cluster choose where to split a range. It may find no key, but any key must divide that range.
func (r *swarmRun) previewSplit(_ context.Context, n *Node, rng *rand.Rand) {
	ctx, cancel := context.WithTimeout(r.ctx, 10*time.Second) // sampling takes longer than a step may
	defer cancel()
	id := uint64(oneOf(rng, r.c.raft.ranges()[1:]...).ID)
	resp, err := r.at(n).admin().RangeSplit(ctx, &pontoonpb.RangeSplitRequest{RangeId: id, Preview: true})
	if status.Code(err) == codes.Internal {
		r.errorf("node %d fails to choose a split key for range %d: %v", n.index, id, err)
	}
	if err != nil {
		return
	}
	whole, key := resp.Before[0], resp.After[1].Start
	if whole.Id != id || bytes.Compare(key, whole.Start) <= 0 || bytes.Compare(key, whole.End) >= 0 {
		r.errorf("node %d would split range %d as %v", n.index, id, resp)
	}
}

// plausible checks the result of an inspection, if possible against another node.
func (r *swarmRun) plausible(ctx context.Context, result any, other *Node) bool {
	switch resp := result.(type) {
	case *pontoonpb.RangeCheckResponse:
		return resp.Verdict != pontoonpb.RangeCheckResponse_DIFFERENT
	case *pb.AlarmResponse:
		return len(resp.Alarms) == 0
	case *pb.MemberListResponse:
		// A node that joined may have done so after the response.
		return other.index > r.opt.Nodes || slices.ContainsFunc(resp.Members, func(m *pb.Member) bool { return m.ID == uint64(other.id) })
	case *pb.HashKVResponse:
		again, err := r.at(other).maintenance().HashKV(ctx, &pb.HashKVRequest{Revision: resp.HashRevision})
		// As in etcd, hashes are comparable only at the same compaction.
		return err != nil || again.CompactRevision != resp.CompactRevision || again.Hash == resp.Hash
	}
	return true
}
