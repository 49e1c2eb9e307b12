package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// loseWithStaleReplica lets one replica miss the deletion of the tenant blue and the arrival of a successor. It then destroys
// the other replicas, and returns the survivor. The tenant amber shares the range.
func (r *tenantRig) loseWithStaleReplica(addSuccessor func(through int)) (survivor int) {
	leader := r.Leader(ids.FirstUserRange)
	holders := r.holders(leader, "/blue/a")
	survivor = holders[slices.IndexFunc(holders, func(i int) bool { return i != leader })]
	r.write(r.create(leader, "amber", 0), leader, "neighbor")
	r.write(r.create(leader, "blue", 0), leader, "secret")
	time.Sleep(4 * time.Second)
	r.net.MuteRange(r.Node(leader).id, r.Node(survivor).id, ids.FirstUserRange)
	r.remove(leader, "blue")
	r.must(errorOf(r.at(leader).tenants().TenantForget(r.root, &pontoonpb.TenantForgetRequest{Tenant: "blue"})))
	addSuccessor(leader)
	time.Sleep(4 * time.Second)
	r.lose(slices.DeleteFunc(holders, func(i int) bool { return i == survivor })...)
	time.Sleep(noticed)
	return survivor
}

// expectKeys checks the keys and values that a user has.
func (r *tenantRig) expectKeys(through int, user string, want ...string) {
	r.t.Helper()
	var resp *pb.RangeResponse
	r.Eventually(time.Minute, "the keys are served", func() (err error) {
		resp, err = r.at(through).kv().Range(r.logIn(through, user, "p"), tenantList(0, false))
		return err
	})
	var got []string
	for _, kv := range resp.Kvs {
		got = append(got, fmt.Sprintf("%s=%s", kv.Key, kv.Value))
	}
	if !slices.Equal(got, want) || resp.Count != int64(len(want)) {
		r.t.Errorf("%s has %d keys: %v; want %v", user, resp.Count, got, want)
	}
}

// TestRecoverDeletesPredecessorsKeys: the successor started with an empty prefix, so no older key can be its own.
func TestRecoverDeletesPredecessorsKeys(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		survivor := r.loseWithStaleReplica(func(through int) {
			r.must(errorOf(r.at(through).tenants().TenantCreate(r.root, &pontoonpb.TenantCreateRequest{Name: "blue", Password: "p"})))
			r.must(errorOf(r.at(through).kv().Put(r.root, &pb.PutRequest{Key: []byte("/blue/z"), Value: []byte("own")})))
		})
		if report := r.mustRecoverPartial(survivor); report.InheritedKeys != 1 {
			t.Errorf("got %v", report)
		}
		r.expectKeys(survivor, "blue", "z=own")
		r.expectKeys(survivor, "amber", "a=neighbor", "z=neighbor")
		r.write(r.logIn(survivor, "blue", "p"), survivor, "new")
		r.expectKeys(survivor, "blue", "a=new", "z=new")
	})
}

// startWithKey gives the prefix of blue to the user u0, with a key.
func (r *tenantRig) startWithKey(through int) {
	r.must(errorOf(r.at(through).kv().Put(r.root, &pb.PutRequest{Key: []byte("/blue/z"), Value: []byte("own")})))
	set := &pontoonpb.NamespaceSetRequest{User: "u0", Prefix: []byte("/blue/")}
	r.must(errorOf(pontoonpb.NewNamespacesClient(r.at(through)).NamespaceSet(r.root, set)))
}

// TestRecoverRefusesInheritedKeys: the successor started with a key, so the survivor's keys could be its own.
func TestRecoverRefusesInheritedKeys(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		survivor := r.loseWithStaleReplica(r.startWithKey)
		req := &pontoonpb.RecoveryRequest{AllowPartialTxns: true}
		_, err := r.recoverWith(t.Context(), survivor, req)
		if text := fmt.Sprint(err); !strings.Contains(text, "--drop-inherited-keys") || !strings.Contains(text, "Nothing was changed") {
			t.Fatalf("without the flag: %v", err)
		}
		req.DropInheritedKeys = true
		r.must(errorOf(r.recoverWith(t.Context(), survivor, req)))
		r.expectKeys(survivor, "u0", "z=own")
		r.expectKeys(survivor, "amber", "a=neighbor", "z=neighbor")
	})
}

// TestRecoverRefusesInheritedKeysAfterFence: an interrupted run's consent does not carry over, and the refusal leaves a
// recovery that can be finished.
func TestRecoverRefusesInheritedKeysAfterFence(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		survivor := r.loseWithStaleReplica(r.startWithKey)
		run := func(ctx context.Context, drop bool) error {
			return errorOf(r.recoverWith(ctx, survivor, &pontoonpb.RecoveryRequest{AllowPartialTxns: true, DropInheritedKeys: drop}))
		}
		r.SlowDisk(survivor, 200*time.Millisecond)
		ctx, interrupt := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- run(ctx, true) }()
		coordinator := r.Node(survivor).Process().Recovery().(interface{ Unfinished() bool })
		for len(done) == 0 && !coordinator.Unfinished() {
			time.Sleep(time.Millisecond)
		}
		interrupt()
		if <-done == nil {
			t.Fatal("the recovery was not interrupted")
		}
		r.SlowDisk(survivor, 0)
		time.Sleep(noticed)

		text := fmt.Sprint(run(t.Context(), false))
		if !strings.Contains(text, "--drop-inherited-keys") || !strings.Contains(text, "already removed") {
			t.Fatalf("without the flag: %s", text)
		}
		r.must(run(t.Context(), true))
		r.expectKeys(survivor, "u0", "z=own")
		r.expectKeys(survivor, "amber", "a=neighbor", "z=neighbor")
	})
}

// TestRecreatedRangeObeysRule: the rule covers a part of the lost range, and at first allows only a lost node.
func TestRecreatedRangeObeysRule(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 7, Splits: 6, Seed: 1, Configure: func(i int, cfg *node.Config) {
			manualPlacement(i, cfg)
			cfg.Labels = map[string]string{"node": fmt.Sprint(i)}
		}})
		key := Key(0) + "/confined/"
		lost := c.holders(1, key)
		up := slices.DeleteFunc([]int{1, 2, 3, 4, 5, 6, 7}, func(i int) bool { return slices.Contains(lost, i) })
		confine := func(to int) {
			r := rule.Rule{Prefix: key, Require: []string{fmt.Sprintf("node=%d", to)}}
			c.must(c.Node(up[0]).Process().PutSetting(t.Context(), r.Setting(), r.Value()))
		}
		confine(lost[0])
		time.Sleep(time.Second)
		c.lose(lost...)
		time.Sleep(noticed)
		_, err := c.recoverWith(t.Context(), up[0], &pontoonpb.RecoveryRequest{RecreateEmpty: true})
		if !strings.Contains(fmt.Sprint(err), "excludes all surviving nodes") {
			t.Fatalf("without an eligible node: %v", err)
		}
		eligible := up[len(up)-1]
		confine(eligible)
		c.must(errorOf(c.recoverWith(t.Context(), up[0], &pontoonpb.RecoveryRequest{RecreateEmpty: true})))
		c.awaitAllServe(time.Minute)
		mustPut(t, c, up[0], key, "x")
		if holders := c.holders(up[0], key); !slices.Equal(holders, []int{eligible}) {
			t.Errorf("the rule's keys are on the nodes %v, want %d", holders, eligible)
		}
	})
}
